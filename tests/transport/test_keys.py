"""Tests of the keys of PBFT members: creating and reading them, and signatures."""

from __future__ import annotations

import pytest

from ostraka.client import Client
from ostraka.errors import ConfigurationError
from ostraka.transport import keys
from ostraka.transport import keys as keys_module
from ostraka.transport.keys import (
    CLUSTER_KEYS_FILE,
    add_key,
    is_valid_signature,
    make_keys,
    read_cluster_keys,
    read_node_key,
)


@pytest.fixture
def made(tmp_path):
    make_keys(tmp_path / "keys", ["n1", "n2"])
    return tmp_path / "keys"


def verified(key, *claims):
    answers = []
    key.verify(claims, answers.append)
    [answer] = answers
    return answer


def test_every_member_can_verify_the_signature_of_another(made):
    public, one = read_cluster_keys(made / CLUSTER_KEYS_FILE), read_node_key(made / "n1.key")
    assert list(public) == ["n1", "n2"] and public["n1"] == one.public
    signature = one.sign(b"said")
    assert signature == one.sign(b"said")
    two = read_node_key(made / "n2.key")
    for _ in range(2):  # The second time, valid signatures are found in the cache.
        assert verified(two, (public["n1"], b"said", signature))
        assert not verified(two, (public["n1"], b"sand", signature))
        assert not verified(two, (public["n2"], b"said", signature))
        assert not verified(two, (public["n1"], b"said", signature), (public["n1"], b"said", bytes(64)))


def test_a_signature_from_rfc_8032_is_valid():
    """RFC 8032 §7.1, TEST 2."""
    public = bytes.fromhex("3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c")
    signature = bytes.fromhex(
        "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"
        "085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00"
    )
    assert is_valid_signature(public, b"\x72", signature)
    assert not is_valid_signature(public, b"\x73", signature)


@pytest.mark.parametrize("key", [b"", bytes(31), bytes(33), b"\xff" * 32])
def test_no_signature_is_valid_for_an_invalid_key(key):
    assert not is_valid_signature(key, b"said", bytes(64))


def test_the_cache_keeps_signature_and_data_apart(made):
    """Moving bytes from the signature to the data gives the same sequence of bytes, but no valid signature."""
    one = read_node_key(made / "n1.key")
    signature = one.sign(b"said")
    assert verified(one, (one.public, b"said", signature))
    assert not verified(one, (one.public, signature[-1:] + b"said", signature[:-1]))


def test_the_cache_of_signatures_is_bounded(made, monkeypatch):
    monkeypatch.setattr(keys, "MAX_CACHED_SIGNATURES", 3)
    one = read_node_key(made / "n1.key")
    for number in range(9):
        said = b"%d" % number
        assert verified(one, (one.public, said, one.sign(said)))
    assert len(one._valid) == 3


def test_a_private_key_that_other_users_can_read_is_refused(made):
    path = made / "n1.key"
    assert path.stat().st_mode & 0o777 == 0o600
    for mode in (0o400, 0o440, 0o640):
        path.chmod(mode)
        read_node_key(path)
    path.chmod(0o444)
    with pytest.raises(ConfigurationError, match="chmod 600"):
        read_node_key(path)


def test_existing_keys_are_not_overwritten(made):
    before = (made / "n1.key").read_bytes()
    with pytest.raises(ConfigurationError, match="exists already"):
        make_keys(made, ["n1", "n3"])
    assert (made / "n1.key").read_bytes() == before and not (made / "n3.key").exists()


@pytest.mark.parametrize(
    ("names", "why"), [(["n1", "n1"], "given twice"), (["a b"], "can't be a member's name"), (["../x"], "leave out")]
)
def test_invalid_names_of_members_are_refused(tmp_path, names, why):
    with pytest.raises(ConfigurationError, match=why):
        make_keys(tmp_path / "keys", names)
    assert not (tmp_path / "keys").exists()


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("n1 abc", "line 1.*64 hexadecimal digits"),
        ("# ours\nn1 " + "ab" * 32 + "\nn1 " + "cd" * 32, "line 3: this name or key is there twice"),
        ("n1 " + "ab" * 32 + "\nn2 " + "ab" * 32, "line 2: this name or key is there twice"),
    ],
)
def test_an_invalid_file_of_public_keys_is_refused(tmp_path, text, why):
    (tmp_path / CLUSTER_KEYS_FILE).write_text(text)
    with pytest.raises(ConfigurationError, match=why):
        read_cluster_keys(tmp_path / CLUSTER_KEYS_FILE)


def test_pasted_public_keys_may_have_other_spaces_and_capitals(tmp_path):
    (tmp_path / CLUSTER_KEYS_FILE).write_text(f"n1\t{'AB' * 32}\nn2 \xa0 {'cd' * 32}\n", "utf-8")
    assert read_cluster_keys(tmp_path / CLUSTER_KEYS_FILE) == {"n1": b"\xab" * 32, "n2": b"\xcd" * 32}


def client_with(directory, keys, endpoints, more_lines=""):
    make_keys(directory, list("abcd")[:keys])
    file = directory / CLUSTER_KEYS_FILE
    file.write_text(file.read_text() + more_lines)
    return Client([f"unix://{directory}/{number}" for number in range(endpoints)], cluster_keys=file)


@pytest.mark.parametrize(("keys", "endpoints"), [(3, 4), (3, 1), (2, 2), (1, 4)])
def test_a_client_refuses_a_list_with_too_few_keys_to_notice_a_lie(tmp_path, keys, endpoints):
    with pytest.raises(ConfigurationError, match=f"only {keys} of the 4 keys"):
        client_with(tmp_path, keys, endpoints)


@pytest.mark.parametrize(("keys", "endpoints", "more_lines"), [(4, 2, ""), (1, 1, ""), (3, 3, "cluster=test")])
def test_a_client_warns_of_a_cluster_that_is_too_small_to_notice_a_lie(tmp_path, caplog, keys, endpoints, more_lines):
    client_with(tmp_path, keys, endpoints, more_lines).close()
    assert ("one member's reply is believed" in caplog.text) == (keys < 4)


def test_missing_and_invalid_key_files_are_refused(tmp_path):
    for read in (read_node_key, read_cluster_keys):
        with pytest.raises(ConfigurationError, match="ostraka keys init"):
            read(tmp_path / "none")
    (tmp_path / "text").write_text("hello")
    (tmp_path / "text").chmod(0o600)
    with pytest.raises(ConfigurationError, match="must be a private key"):
        read_node_key(tmp_path / "text")


def test_a_key_for_a_further_member_is_added(made):
    before = read_cluster_keys(made / CLUSTER_KEYS_FILE)
    key = add_key(made, "n3")
    assert read_cluster_keys(made / CLUSTER_KEYS_FILE) == {**before, "n3": key}
    assert read_node_key(made / "n3.key").public == key
    for name, why in (("n3", "has a key for n3 already"), ("a b", "can't be a member's name")):
        with pytest.raises(ConfigurationError, match=why):
            add_key(made, name)


def test_of_two_keys_that_are_added_at_the_same_time_none_is_lost(tmp_path, monkeypatch):
    def add_another(*arguments):
        monkeypatch.undo()
        with pytest.raises(ConfigurationError, match="another command"):
            keys_module.add_key(tmp_path, "c")
        keys_module._write(*arguments)

    make_keys(tmp_path, ["a"])
    monkeypatch.setattr(keys_module, "_write", add_another)
    keys_module.add_key(tmp_path, "b")
    keys_module.add_key(tmp_path, "c")
    assert [*keys_module.read_cluster_keys(tmp_path / "cluster.pub")] == ["a", "b", "c"]


def test_a_signature_that_earlier_releases_accept_stays_valid():
    """libsodium alone refuses the neutral point as a key."""
    neutral = (1).to_bytes(32, "little")
    assert is_valid_signature(neutral, b"data", neutral + bytes(32))
