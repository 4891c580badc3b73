"""Versions of the README's service, with tips whose limit is a setting."""

from tests.embed.readme_service import SERVICE

IMPORTS = """
import json, os, time
from uuid import UUID, uuid4
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field
from ostraka.errors import NotExecuted, OutcomeUnknown

LIMIT = int(os.environ["LIMIT"])
"""
TIPS = """
app.add_exception_handler(NotExecuted, lambda _, error: JSONResponse(str(error), 503))
app.add_exception_handler(OutcomeUnknown, lambda _, error: JSONResponse(str(error), 504))

@db.transactional
def add_tip(t, seat, amount):
    booking = bookings.within(t).get(seat)
    booking.tip += min(amount, LIMIT)
    booking.tipped = time.time()
    bookings.within(t).put(booking)
    return booking

@app.post("/tips/{seat}")
def tip(seat: int, amount: int):
    return add_tip(seat, amount)

@app.get("/tips/{amount}")
def count(amount: int):
    return len(bookings.find(tip=amount))

@app.post("/defaults")
def store_defaults():
    return bookings.rewrite("defaults")

if not os.fork():  # Like a process of a pool, it outlives a killed worker.
    time.sleep(900)
    os._exit(0)
"""
README_CLASS = "class Booking(BaseModel):\n    seat: int\n    guest: str\n"
FIRST_CLASS = README_CLASS + "    tip: int = Field(0, le=LIMIT)\n    tipped: float = 0\n"
SECOND_CLASS = FIRST_CLASS + "    code: UUID = Field(default_factory=uuid4)\n"


def program(definition, indexes):
    text = SERVICE
    edits = {
        README_CLASS: definition,
        '["guest"]': repr(indexes),
        "ostraka.connect()": 'ostraka.blocking.Node(shared=True, **json.loads(os.environ["NODE"])).start().client()',
    }
    for old, new in edits.items():
        assert old in text, old
        text = text.replace(old, new)
    return IMPORTS + text + TIPS


MOVED = {
    "models.py": IMPORTS + SECOND_CLASS.replace("Booking", "Reservation"),
    "app.py": program("from models import Reservation as Booking\n", ["guest", "tip"]),
}
VERSIONS = {
    "": ({"app.py": program(FIRST_CLASS, ["guest"])}, 100),
    "setting": ({"app.py": program(FIRST_CLASS, ["guest"])}, 250),
    "class": ({"app.py": program(SECOND_CLASS, ["guest", "tip"])}, 50),
    "module": (MOVED, 70),
}
"""The files and the limit of each. A lower limit makes the class refuse earlier rows."""
