"""The unanswered requests of a replica's own clients."""

from __future__ import annotations

from typing import Final

from ostraka.buckets.requests import Change, ClientRequest
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.model.ids import Token
from ostraka.model.requesters import NOT_SENT

NO_CLIENT: Final[Token] = -1  # The token of a change that another member has forwarded, or that no client has made.


class OpenClientRequests:
    """A change is *held* until it is written or forwarded. Until then, it can be withdrawn: see `events.Withdraw`."""

    def __init__(self) -> None:
        self.tokens: Final[set[Token]] = set()
        self.held: Final[dict[Token, Change]] = {}

    def add(self, event: ClientRequest) -> None:
        self.tokens.add(event.token)
        if isinstance(event.request, Change):
            self.held[event.token] = event.request

    def note_sent(self, token: Token) -> None:
        self.held.pop(token, None)

    def remove(self, token: Token) -> None:
        self.tokens.remove(token)
        self.held.pop(token, None)

    def is_withdrawn(self, token: Token) -> bool:
        """True if a change under way has its response already. It must then be neither written nor forwarded."""
        return token != NO_CLIENT and token not in self.tokens


def withdrawal_error(request: object) -> OstrakaError:
    """The response to a withdrawn request."""
    if isinstance(request, Change) and (request.age or request.may_be_retry):
        return OutcomeUnknown("this attempt was dropped, but an earlier one with its id may have made the change")
    return NotExecuted(NOT_SENT)
