"""The versions that this server shows, and its build. etcd's clients parse a version as numbers joined by dots."""

from __future__ import annotations

from typing import Final

from ostraka import is_compiled
from ostraka.api.services import CLUSTER_VERSION as CLUSTER_VERSION
from ostraka.api.services import SERVER_VERSION as SERVER_VERSION
from ostraka.api.services import STORAGE_VERSION as STORAGE_VERSION

PREVIOUS_VERSION: Final = "3.5.0"  # The only target that `etcdctl downgrade` accepts.

BUILD_NAME: Final = "compiled" if is_compiled() else "uncompiled"
