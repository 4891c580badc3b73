"""Relations between constants that no module of the package can assert, since none should load both."""

from ostraka.api.services import HOLD_INTERVAL
from ostraka.client.session import REQUEST_WINDOW
from ostraka.client.write_queue import MAX_RUNNING_WRITES
from ostraka.database.sessions import MAX_REPLIES
from ostraka.model.ids import SECOND
from ostraka.node.sharding.keyspaces import MAINTENANCE_INTERVAL
from ostraka.sharding.cleanup import RETAINING_ROUNDS
from ostraka.transport.http2.server import MAX_STREAMS


def test_a_session_keeps_the_replies_to_all_pending_requests_of_its_client():
    assert 2 * REQUEST_WINDOW <= MAX_REPLIES


def test_the_queue_of_writes_lets_a_client_use_its_whole_connection():
    assert MAX_RUNNING_WRITES == MAX_STREAMS


def test_a_new_leader_learns_of_a_hold_before_it_removes_compacted_history():
    assert HOLD_INTERVAL * SECOND < RETAINING_ROUNDS * MAINTENANCE_INTERVAL
