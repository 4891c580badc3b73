"""Each listed method has its line, and no field with a secret gets into a line."""

import base64
from typing import get_args

import pytest
from google.protobuf.descriptor import FieldDescriptor

from ostraka.api import schema
from ostraka.api.policies import POLICIES
from ostraka.api.services import METHODS
from ostraka.database import commands
from ostraka.database.execution import signed
from ostraka.server.audit.methods import LISTED, SIGNED, SUBJECTS, subject_of
from tests.server.audit.audited import PATHS, AuditedShardedWorld
from tests.server.users import enable, log_in

MARK = "MARKED"
SECRET_FIELDS = {
    *("value", "password", "hashedPassword", "assign", "add", "remove", "context", "observed", "session"),
    *("secret", "call", "plain_call", "parameters", "action"),
}
URL_FIELDS = {"peerURLs", "peer_urls", "client_urls"}


def test_only_listed_methods_have_subjects():
    assert SUBJECTS.keys() <= set(LISTED.values())


def test_each_signed_command_is_listed_or_known_to_change_nothing():
    reads = {commands.Range, commands.LeaseTimeToLive, commands.ReserveKeys}
    accepted = signed._WITH_PERMISSIONS | signed._AUTH_COMMANDS
    assert accepted & set(get_args(commands.ClientCommand)) and accepted - SIGNED.keys() == reads
    for kind, subject in SIGNED.items():
        assert {source.partition(".")[0] for source in subject.values()} <= set(kind.__struct_fields__)


def test_each_subject_names_fields_of_its_request():
    for method, subject in SUBJECTS.items():
        assert subject_of(subject, METHODS[PATHS[method]].request()).keys() == subject.keys()


def marked(descriptor, depth=0):
    """The fields of requests that have the mark in each secret. There is one for each choice in a `oneof`."""
    common, choices = {}, []
    for field in descriptor.fields:
        if field.message_type:
            values = marked(field.message_type, depth + 1) if depth < 4 else []
        elif field.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES):
            text = MARK if field.name in SECRET_FIELDS else "a" * 16
            text = f"http://ann:{MARK}@192.0.2.1:1/?token={MARK}" if field.name in URL_FIELDS else text
            values = [text if field.type == FieldDescriptor.TYPE_STRING else text.encode()]
        else:
            values = []
        if field.containing_oneof:
            choices += [{field.name: each} for each in values]
        elif values and field.name != "range_end":
            is_list = is_repeated(descriptor, field)
            choices += [] if is_list else [{field.name: each} for each in values[1:]]
            common[field.name] = values if is_list else values[0]
    return [common | each for each in choices] or [common]


def is_repeated(descriptor, field):
    return hasattr(getattr(schema.message(descriptor.full_name)(), field.name), "extend")


@pytest.mark.medium
@pytest.mark.parametrize("user", ["root", "outsider"])
def test_each_call_has_its_line_and_no_line_has_a_secret(user):
    world = AuditedShardedWorld()
    tokens = [enable(world)]
    for method in sorted(PATHS, key=lambda each: each == "Auth/AuthDisable"):
        path = PATHS[method]
        for fields in marked(METHODS[path].request.DESCRIPTOR):
            tokens.append(log_in(world, "root") if user == "root" else f"{MARK}.7")
            world.lines()
            stream = world.send(method, {"token": tokens[-1]}, **fields)
            world.time_out()
            stream.call.cancel()
            world.deliver()
            lines = world.lines()
            is_read = path not in LISTED or method in ("Maintenance/Alarm", "Objects/Call")
            if user == "outsider" and POLICIES[path].need == "root" and method != "Maintenance/Alarm":
                assert [(each["method"], each["error"]) for each in lines] == [(method, "Unauthenticated")]
            elif user == "root" and method != "Transactions/Run":
                assert [each["method"] for each in lines] == ([] if is_read else [method])
    text = b"".join(world.file.lines).decode()
    for secret in (MARK, MARK.encode().hex(), base64.b64encode(MARK.encode()).decode(), *tokens):
        assert secret not in text
    assert "http://192.0.2.1:1/" in text
