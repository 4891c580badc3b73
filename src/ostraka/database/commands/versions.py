"""The versions of commands, replies and rows."""

from __future__ import annotations

from typing import Final

VERSION_11: Final = 11  # Release 76601742. `features.Feature` lists what each version adds.
VERSION_12: Final = 12  # Release 77ad1288.
VERSION_13: Final = 13  # Release 0.4.0.
VERSION_14: Final = 14  # Release 0.5.0.
VERSION_15: Final = 15  # Release 0.6.0.
VERSION_16: Final = 16  # Release 0.7.0.
VERSION_17: Final = 17  # Release 0.12.0.
VERSION_18: Final = 18  # Release 0.13.0.
VERSION_19: Final = 19  # Release 0.15.0.
COMMAND_VERSION: Final = VERSION_19
"""The version of the replicated formats: commands, replies and rows. The log records it, and each entry is applied by
the rules of its version. It rises once all members know the next one. (docs/decisions/0012-versions-side-by-side.md)
"""

MIN_COMMAND_VERSION: Final = VERSION_18
"""The command version of the last release. The tools use all its features without asking."""

RELEASED_VERSIONS: Final = (
    1,
    VERSION_11,
    VERSION_12,
    VERSION_13,
    VERSION_14,
    VERSION_15,
    VERSION_16,
    VERSION_17,
    VERSION_18,
    VERSION_19,
)
