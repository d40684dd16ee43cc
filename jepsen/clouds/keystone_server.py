"""Keystone over SQLite, with its files in the working directory.

It needs a process of its own, because Nova and Keystone share one global configuration object.
"""

import os
import secrets
from pathlib import Path

from cryptography.fernet import Fernet

from harness import answer_commands, listen

directory = Path.cwd()
(directory / "keys").mkdir(mode=0o700)
(directory / "keys/0").write_bytes(Fernet.generate_key())
(directory / "keystone.conf").write_text(f"""
[DEFAULT]
log_file = {directory}/keystone.log
[database]
connection = sqlite:///{directory}/keystone.db
sqlite_synchronous = false
[identity]
password_hash_rounds = 4
[fernet_tokens]
key_repository = {directory}/keys
[fernet_receipts]
key_repository = {directory}/keys
""")
os.environ["OS_KEYSTONE_CONFIG_DIR"] = str(directory)

from unittest import mock

from keystone.cmd.bootstrap import Bootstrapper
from keystone.common.sql import upgrades
from keystone.server.wsgi import initialize_public_application

url = listen(initialize_public_application())
upgrades.offline_sync_database_to_version()

# The application has loaded the backends already, and they can be loaded only once.
with mock.patch("keystone.server.backends.load_backends"):
    bootstrap = Bootstrapper()
bootstrap.admin_username = bootstrap.project_name = bootstrap.admin_role_name = "admin"
bootstrap.admin_password = secrets.token_hex()
bootstrap.bootstrap()

answer_commands(None, {"url": url, "password": bootstrap.admin_password})
