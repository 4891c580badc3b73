"""Asks the search of the built site ordinary questions, in Chromium. Run `make site` first.

python -m tests.soak.site_search             # Fails if an answer is not among the first three results.
python -m tests.soak.site_search QUESTION…   # Only prints these results.
"""

import sys
import tempfile
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

from tests.dashboard.browser import Browser

SEARCH = Path(__file__).parents[2] / "build/site/search.html"
LINKS = "[...document.querySelectorAll('ul.search > li > a')].map((link) => link.getAttribute('href'))"
ANSWERS = {
    "What is the maximum value size?": "reference/limits.html#maximum-size",
    "How do I add a node to my cluster?": "operate/members.html#add-a-member",
    "lost quorum": "operate/recovery.html#recover",
    "How much RAM do I need?": "reference/hardware.html#hardware",
    "Which ports must be open?": "reference/configuration.html#ports",
    "docker run": "operate/install.html#run-in-docker",
    "change the log level": "reference/configuration.html#log-level",
    "--snapshot-count": "reference/settings.html#snapshot-count",
    "backup": "operate/backup.html",
    "leases": "use/",
}


def first_results(browser, question):
    browser.open(f"{SEARCH.as_uri()}?q={quote(question)}", ["Search Results"])
    return browser.evaluate(LINKS)[:3]


def main(questions):
    failed = []
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile,
        closing(Browser("chromium", Path(profile))) as browser,
    ):
        for question in questions or ANSWERS:
            links = first_results(browser, question)
            print(question, *links, sep="\n    ")
            is_answered = any(link.startswith(ANSWERS.get(question, "")) for link in links)
            if not is_answered or any(link.startswith("decisions/") for link in links):
                failed.append(question)
    return f"No answer, or a decision among the first results: {failed}" if failed and not questions else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
