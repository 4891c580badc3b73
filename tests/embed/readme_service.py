"""The README's web service."""

import re
from pathlib import Path

SERVICE = re.findall(r"```python\n(.*?)```", (Path(__file__).parents[2] / "README.md").read_text(), re.DOTALL)[0]
