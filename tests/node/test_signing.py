"""Signatures of client requests are checked on arrival."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from ostraka.errors import PermissionDenied
from ostraka.model.requests import Request, to_sign
from ostraka.node.group import propose_signed
from ostraka.simulation.cluster.keys import FakeSigner, key_of, sign_as


@pytest.mark.parametrize("signer", [7, 8])
def test_only_the_request_with_an_invalid_signature_is_refused(signer: int) -> None:
    """No member would accept a batch with such a request, so the batch's other requests would never be executed."""
    proposed: list[Request] = []
    group: Any = SimpleNamespace(signer=FakeSigner(1), propose=lambda request, answer: proposed.append(request))
    request = Request(b"x", 5, 1)
    request = msgspec.structs.replace(request, signature=key_of(7) + sign_as(signer, to_sign(request)))
    told: list[Any] = []
    propose_signed(group, request, lambda reply, error: told.append(error))
    if signer == 7:
        assert proposed == [request] and not told
    else:
        assert not proposed and isinstance(told[0], PermissionDenied)
