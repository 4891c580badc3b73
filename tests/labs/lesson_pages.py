"""Serves the course, and finds the lab and the grader on a lesson's page."""

from contextlib import contextmanager
from threading import Thread

from ostraka.labs.course.server import CourseServer
from tests.process.recorder import until

FRAME = "document.querySelector('.lab iframe').contentWindow"
VERDICT = "document.querySelector('pre#grader:is(.passed, .failed)')?.textContent"


@contextmanager
def serving(file):
    with CourseServer(file) as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


def await_lab(browser, text):
    browser.evaluate("document.querySelector('.lab iframe').scrollIntoView()")
    until(lambda: text in (browser.evaluate(f"{FRAME}.document.body.innerText") or ""), f"the lab shows {text}")
