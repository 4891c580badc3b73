"""The errors of the gateway, as a Python client understands them."""

from types import SimpleNamespace
from unittest import mock

from ostraka.client.bft.gateway import Gateway
from ostraka.client.connections.outcomes import error_of
from ostraka.client.kv import PUT
from ostraka.database.error_messages import REPLY_DISCARDED
from ostraka.errors import OutcomeUnknown
from ostraka.transport.http2.client import Outcome


async def test_a_write_whose_reply_is_discarded_is_not_repeated_in_another_session():
    """After SessionExpired, a client would repeat its first attempt."""
    discarded = Outcome(REPLY_DISCARDED.code, REPLY_DISCARDED.message, answered=True)
    gateway = Gateway(mock.Mock(faulty=1, outcome=mock.AsyncMock(return_value=discarded)))
    outcome = await gateway.outcome(SimpleNamespace(deadline=None), PUT, None, {})
    assert type(error_of("gateway", outcome, writes=True)) is OutcomeUnknown
