"""The common design of Ostraka's HTML pages: the dashboard, the viewer of runs, the reports of checks, and the labs."""

from __future__ import annotations

from importlib.resources import files


def base_style() -> str:
    """The style sheet that all pages share. A self-contained page includes its text."""
    return files("ostraka.pages").joinpath("base.css").read_text(encoding="utf-8")


def without_tags(json: str) -> str:
    """Escape "<" as JSON does, so that the browser sees no HTML tag in a page's data."""
    return json.replace("<", "\\u003c")
