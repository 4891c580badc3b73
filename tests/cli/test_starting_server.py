"""A command waits for a server that is still starting."""

from unittest.mock import Mock

import pytest

from ostraka.cli.request import call_when_ready
from ostraka.client.connections.tls import CLOSED_IN_HANDSHAKE
from ostraka.errors import TlsError


def test_a_dropped_handshake_is_repeated_but_not_a_refused_certificate():
    client = Mock(call=Mock(side_effect=[TlsError(CLOSED_IN_HANDSHAKE), TlsError("the certificate is refused"), None]))
    with pytest.raises(TlsError, match="certificate"):
        call_when_ready(client, "/path", None, 60)
