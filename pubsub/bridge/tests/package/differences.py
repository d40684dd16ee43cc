"""Tests of the behaviour in which our package differs from Salt on purpose."""

import logging
import os
import subprocess
import sys
import unittest
from collections import OrderedDict

import salt
from salt.utils import data, dictupdate, http, network, yaml
from saltern_bridge.runtime import LIBRARY, Unavailable

URL = os.environ["TEST_HTTP"]


class Differences(unittest.TestCase):
    def test_an_argument_that_needs_salt_is_refused_by_name(self):
        calls = {
            "aggregate": lambda: dictupdate.merge({}, {}, "aggregate"),
            "cookies": lambda: http.query(URL, cookies=True),
            "data_file": lambda: http.query(URL, data_file="a"),
            "interface_data": lambda: network.ip_addrs(interface_data={"lo": {}}),
            "proxy_host": lambda: http.query(URL, opts={"proxy_host": "a"}),
            "requests": lambda: http.query(URL, backend="requests"),
            "strict": lambda: dictupdate.update({}, {}, strict=True),
            "xml": lambda: http.query(URL + "?type=text/xml", decode=True),
        }
        for name, call in calls.items():
            self.assertRaisesRegex(Unavailable, f"`{name}`.*install Salt", call)

    def test_an_argument_that_salt_ignores_causes_a_warning(self):
        logging.disable(logging.NOTSET)
        with self.assertLogs() as log:
            http.query(URL, timeout=1)
        self.assertIn("timeout", log.output[0])

    def test_credentials_do_not_follow_a_redirect_to_another_server(self):
        redirect = f"{URL}?status=302&to={os.environ['TEST_HTTPS']}"
        result = http.query(redirect, username="a", password="b", decode=True, verify_ssl=False)
        self.assertIsNone(result["dict"]["Authorization"])

    def test_a_header_keeps_its_colons(self):
        result = http.query(URL, header_list=["X-Token: a:b"], decode=True)
        self.assertEqual(result["dict"]["X-Token"], "a:b")

    def test_an_incomplete_or_oversized_body_is_an_error(self):
        self.assertEqual(list(http.query(URL + "?length=9999")), ["error"])
        self.assertEqual(list(http.query(URL, opts={"http_max_body": 9})), ["error"])

    def test_the_first_of_two_merged_mappings_wins(self):
        self.assertEqual(yaml.safe_load("<<: [{a: 1}, {a: 2}]"), {"a": 1})

    def test_the_class_of_a_mapping_is_preserved_on_request(self):
        self.assertIsInstance(data.decode(OrderedDict(a=1), preserve_dict_class=True), OrderedDict)

    def test_common_imports_load_no_slow_library(self):
        program = """if True:
            import sys
            import salt.exceptions, salt.serializers.yaml, salt.utils.files, salt.utils.http
            import salt.utils.decorators, salt.utils.network, salt.utils.path, salt.utils.platform
            print(*{"inspect", "socket", "ssl", "subprocess", "tempfile", "yaml"} & {*sys.modules})
        """
        environment = {"PYTHONPATH": f"{LIBRARY}:{os.path.dirname(salt.__path__[0])}"}
        loaded = subprocess.check_output([sys.executable, "-BSc", program], env=environment)
        self.assertEqual(loaded.split(), [])
