"""etcd's message classes by name: `etcd.PutRequest`, `etcd.KeyValue`, `etcd.LockRequest` and so on.

A class is created at its first use, which also loads protobuf. So a client is imported quickly. Names are unique across
the protobuf packages. mypy gets their fields from the plugin `tools/mypy_messages.py`.
"""

from __future__ import annotations

from typing import Any


def __getattr__(name: str) -> Any:
    if not name.startswith("_"):
        from ostraka.api import schema

        for package in schema.PACKAGES:
            try:
                message_class = schema.message(f"{package}.{name}")
            except KeyError:
                continue
            globals()[name] = message_class
            return message_class
    raise AttributeError(f"module 'ostraka.api.etcd' has no message {name!r}")
