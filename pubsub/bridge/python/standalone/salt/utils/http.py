"""HTTP requests, with the results of Salt's default backend."""

from salt import version
from salt._saltern import options, refuse, unavailable
from salt.utils import hashutils, json
from salt.utils.itertools import read_file
from salt.utils.stringutils import to_bytes

_QUERY = "salt.utils.http.query"

# The arguments that Salt honours and `query` lacks.
_UNSUPPORTED = """
    cookie_format cookie_jar cookies data_render data_renderer decode_out formdata
    formdata_fieldname formdata_filename handle header_callback header_render header_renderer
    headers_out persist_session port session_cookie_jar stream streaming_callback template_dict
    test test_url text_out node
""".split()

# Salt's limit, which ends a loop of redirects.
_REDIRECTS_MAX = 5


def query(
    url,
    method="GET",
    params=None,
    data=None,
    data_file=None,
    header_dict=None,
    header_list=None,
    header_file=None,
    username=None,
    password=None,
    auth=None,
    decode=False,
    decode_type="auto",
    status=False,
    headers=False,
    text=False,
    *,
    opts=None,
    backend=None,
    ca_bundle=None,
    verify_ssl=None,
    cert=None,
    agent=f"Salt/{version.__version__} http.query()",
    hide_fields=None,
    raise_error=True,
    decode_body=True,
    **others,
):
    """Sends a request, and returns a mapping with `body` and the parts that were asked for.

    A failure is returned as `error` and `status`. No part of a request is logged, so the
    `hide_fields` stay hidden.
    """
    from http.client import HTTPException
    from ssl import CertificateError
    from urllib.parse import urlencode

    opts = options() if opts is None else opts
    refuse(_QUERY, data_file=data_file, header_file=header_file, auth=auth)
    _check_supported(backend or opts.get("backend"), opts, others)

    if params:
        url += ("&" if "?" in url else "?") + urlencode(params)
    if isinstance(data, dict):
        data = urlencode(data)
    fields = {"User-Agent": agent, **(header_dict or {})}
    for line in header_list or ():
        name, _, value = line.partition(":")
        fields[name.strip()] = value.strip()
    if username:
        credentials = hashutils.base64_b64encode(f"{username}:{password or ''}")
        fields["Authorization"] = "Basic " + credentials

    given = {"ca_bundle": ca_bundle, "verify_ssl": verify_ssl, "cert": cert}
    opts = {**opts, **{name: value for name, value in given.items() if value is not None}}
    try:
        response, body = _fetch(url, method, data, fields, opts)
    except (OSError, HTTPException, CertificateError) as error:
        failure = {"error": str(error)}
        return dict(failure, status=0) if status else failure

    charset = response.headers.get_content_charset()
    if decode_body or (charset and response.headers.get_content_maintype() == "text"):
        body = body.decode(charset or "utf-8")
    result = {"body": body}
    if raise_error and not 200 <= response.status < 300:
        error = f"HTTP {response.status}: {response.reason}"
        return dict(result, status=response.status, error=error)

    if status:
        result["status"] = response.status
    if headers:
        result["headers"] = _Headers(
            (name.title(), ",".join(response.headers.get_all(name))) for name in response.headers
        )
    if text:
        result["text"] = body
    if decode:
        result.update(_parse(body, decode_type, response.headers))
    return result


class _Headers(dict):
    """The headers of a response, which are looked up without regard to case."""

    def __contains__(self, name):
        return super().__contains__(name.title())

    def __getitem__(self, name):
        return super().__getitem__(name.title())

    def get(self, name, default=None):
        return super().get(name.title(), default)


def _check_supported(backend, opts, arguments):
    """Refuses what only Salt can do, and warns of the arguments that Salt ignores."""
    import logging

    if backend not in (None, "tornado"):
        raise unavailable(f"the backend `{backend}` of {_QUERY}")
    if opts.get("proxy_host"):
        raise unavailable(f"the option `proxy_host` of {_QUERY}")

    for name, value in arguments.items():
        if name in _UNSUPPORTED:
            refuse(_QUERY, **{name: value})
        elif not name.startswith("__"):
            logging.getLogger(__name__).warning("%s ignores the unknown argument %s", _QUERY, name)


def _fetch(url, method, data, fields, opts):
    """Sends a request and follows its redirects. Returns the last response and its body."""
    from urllib.parse import urljoin, urlsplit

    for _ in range(_REDIRECTS_MAX + 1):
        response, body = _exchange(url, method, data, fields, opts)
        location = response.headers["Location"]
        if response.status not in (301, 302, 303, 307, 308) or not location:
            break

        is_result_elsewhere = response.status == 303 and method != "HEAD"
        if is_result_elsewhere or (response.status < 303 and method == "POST"):
            method = "GET"
            data = None
            fields = _without(fields, "content-length", "content-type")

        # Credentials are meant for one server.
        target = urljoin(url, location)
        if urlsplit(target)[:2] != urlsplit(url)[:2]:
            fields = _without(fields, "authorization", "cookie", "host")
        url = target
    return response, body


def _exchange(url, method, data, fields, opts):
    """Sends one request. Returns the response, whatever its status, and its body."""
    from contextlib import closing
    from http.client import HTTPConnection, HTTPSConnection
    from urllib.parse import urlsplit

    parts = urlsplit(url)
    target = (parts.path or "/") + (parts.query and "?" + parts.query)
    credentials, _, host = parts.netloc.rpartition("@")

    fields = {name.title(): value for name, value in fields.items()}
    if credentials:
        fields["Authorization"] = "Basic " + hashutils.base64_b64encode(credentials)
    if method == "POST":
        fields.setdefault("Content-Type", "application/x-www-form-urlencoded")

    timeout = opts.get("http_connect_timeout", 20)
    if parts.scheme == "https":
        connection = HTTPSConnection(host, timeout=timeout, context=_tls_context(opts))
    elif parts.scheme == "http":
        connection = HTTPConnection(host, timeout=timeout)
    else:
        raise ValueError(f"{_QUERY} needs a URL that begins with http:// or https://")

    with closing(connection):
        connection.connect()
        connection.sock.settimeout(opts.get("http_request_timeout", 3600))
        connection.request(method, target, None if data is None else to_bytes(data), fields)
        with connection.getresponse() as response:
            return response, _read(response, opts.get("http_max_body", 100 << 30))


def _read(response, bytes_max):
    """Returns the body of a response. Raises `OSError` if it is too long or incomplete."""
    body = bytearray()
    for chunk in read_file(response):
        body += chunk
        if len(body) > bytes_max:
            raise OSError(f"the response is longer than http_max_body ({bytes_max} bytes)")

    if response.length:
        raise OSError("the server closed the connection before the end of the response")
    return bytes(body)


def _tls_context(opts):
    """Returns the settings of TLS. Only a `verify_ssl` of `False` turns verification off."""
    import ssl

    context = ssl.create_default_context(cafile=opts.get("ca_bundle"))
    if opts.get("verify_ssl") is False:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE

    files = opts.get("cert")
    if files:
        context.load_cert_chain(*([files] if isinstance(files, str) else files))
    return context


def _without(fields, *names):
    return {name: value for name, value in fields.items() if name.lower() not in names}


def _parse(body, kind, fields):
    """Returns the entry that `decode` adds to the result."""
    if kind == "auto":
        content_type = fields.get("Content-Type", "json")
        kind = next((name for name in ("xml", "json", "yaml") if name in content_type), "plain")

    if kind == "plain":
        return {"text": body}
    if kind == "json":
        return {"dict": json.loads(body)}
    if kind == "yaml":
        from salt.utils import yaml

        return {"dict": yaml.safe_load(body)}
    raise unavailable(f"the decode_type `{kind}` of {_QUERY}")
