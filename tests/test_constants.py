"""Relations between constants that no module of the package can assert, since none should load both."""

from ostraka.api.services import HOLD_INTERVAL
from ostraka.client.session import REQUEST_WINDOW
from ostraka.database.sessions import MAX_REPLIES
from ostraka.model.ids import SECOND
from ostraka.node.sharding.keyspaces import MAINTENANCE_INTERVAL
from ostraka.sharding.cleanup import RETAINING_ROUNDS


def test_a_session_keeps_the_replies_to_all_pending_requests_of_its_client():
    assert 2 * REQUEST_WINDOW <= MAX_REPLIES


def test_a_new_leader_learns_of_a_hold_before_it_removes_compacted_history():
    assert HOLD_INTERVAL * SECOND < RETAINING_ROUNDS * MAINTENANCE_INTERVAL
