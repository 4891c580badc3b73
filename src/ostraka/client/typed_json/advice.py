"""Advice about a program's classes. It is logged, since a program may have turned warnings into errors."""

from __future__ import annotations

import logging
from functools import lru_cache


@lru_cache(maxsize=1024)
def warn_once(text: str) -> None:
    logging.getLogger("ostraka.client").warning(text)
