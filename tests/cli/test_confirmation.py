"""Commands that would destroy data ask first, or refuse."""

import io
import sys

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client


def test_without_a_terminal_the_answer_is_no(run, monkeypatch):
    run("put", "key", "value")
    monkeypatch.setattr(sys, "stdin", io.StringIO("yes\n"))
    code, shown = run("del", "", "--prefix")
    assert code == 1 and "add --yes" in shown and run("get", "key") == (0, "key\nvalue\n")
    assert run("del", "", "--prefix", "--yes") == (0, "1\n")


@pytest.mark.parametrize("answer", ["", "yes\n"])
def test_a_terminal_is_asked_before_all_keys_are_deleted(run, monkeypatch, answer):
    run("put", "key", "value")
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    assert "[y/N]" in run("del", "--prefix", "")[1] and bool(run("get", "key")[1]) is not bool(answer)
    assert main(["bucket", "delete", "cart", "--endpoints", "unix://never-called"]) == 1
    assert "nothing was done" in run("get", "key")[1]


def test_an_undo_writes_only_after_a_yes(run, node):
    run("put", "key", "old")
    with Client(node) as client:
        undo = "undo", "key", "--rev", str(client.get("key").mod_revision)
    run("put", "key", "new")
    assert run(*undo)[0] == 1 and run("get", "key") == (0, "key\nnew\n")
    assert run(*undo, "--yes")[0] == 0 and run("get", "key") == (0, "key\nold\n")


def test_a_bucket_with_keys_is_neither_deleted_unasked_nor_restored_into(node, tmp_path):
    def run_bucket(*words):
        return main(["bucket", *words, "--endpoints", node])

    with Client(node) as client:
        cart, saved = client.create_bucket("cart", "set"), str(tmp_path / "saved")
        cart.set("ann").add("apple")
        assert run_bucket("save", "cart", saved) == 0
        cart.set("ann").add("pear")
        assert run_bucket("delete", "cart") == run_bucket("restore", "cart", saved) == 1
        assert cart.set("ann").value() == {b"apple", b"pear"}
