"""The style sheet of Ostraka's HTML pages: the dashboard, the viewer of runs, the reports of checks, and the labs."""

from __future__ import annotations

from importlib.resources import files


def base_style() -> str:
    """The style sheet that all pages share. A self-contained page includes its text."""
    return files("ostraka.style_sheet").joinpath("base.css").read_text(encoding="utf-8")
