"""`ostraka check`: results, exit codes and diagrams."""

from __future__ import annotations

import io
import json
import re
from pathlib import Path

import pytest

from ostraka.checkers import sessions
from ostraka.checkers.domain import CHECKS
from ostraka.checkers.models import MODELS
from ostraka.cli.commands.tools.check import HOLDS, UNKNOWN, VIOLATED, check

STALE = """\
{"type": "invoke", "process": 0, "f": "write", "value": 1}
{"type": "ok", "process": 0, "f": "write", "value": 1}
{"type": "invoke", "process": 1, "f": "read"}
{"type": "ok", "process": 1, "f": "read", "value": null}
"""
SKEW = """\
{:process 0, :type :invoke, :f :txn, :value [[:r :x nil] [:append :y 1]]}
{:process 1, :type :invoke, :f :txn, :value [[:r :y nil] [:append :x 1]]}
{:process 0, :type :ok, :f :txn, :value [[:r :x []] [:append :y 1]]}
{:process 1, :type :ok, :f :txn, :value [[:r :y []] [:append :x 1]]}
"""


def write_file(folder: Path, name: str, text: str) -> str:
    """Write a file, and return its path."""
    (folder / name).write_text(text)
    return str(folder / name)


def test_a_stale_read(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    history = write_file(tmp_path, "h.jsonl", STALE)
    assert check([history, "--model", "register"]) == VIOLATED
    assert "1: read → nil" in capsys.readouterr().out
    assert check([history, "--model", "register", "--level", "sequential"]) == HOLDS
    assert check([history, "--model", "register", "--level", "causal"]) == HOLDS
    assert check([history, "--model", "cas-register"]) == VIOLATED
    assert "--level" not in capsys.readouterr().err


@pytest.mark.parametrize(("model", "level"), [("register", "linearizable"), ("cas-register", "linearizable")])
def test_the_cycle_of_a_stale_read_is_explained(
    model: str, level: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = tmp_path / "verdict.html"
    history = write_file(tmp_path, "h.jsonl", STALE)
    assert check([history, "--model", model, "--level", level, "--html", str(page)]) == VIOLATED
    out = capsys.readouterr().out
    assert "T0 < T2, since T0 was answered before T2 was called" in out
    assert "T2 < T0, since T2 read the register as it was before anybody wrote it, and T0 wrote it" in out
    assert '[0,1,"realtime"]' in page.read_text()


def test_the_cycle_of_a_sequential_violation_is_explained(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = STALE.replace('"process": 1', '"process": 0')
    assert check([write_file(tmp_path, "h.jsonl", text), "--model", "register", "--level", "sequential"]) == VIOLATED
    assert "T0 < T2, since process 0 ran T0 first" in capsys.readouterr().out


def test_an_order_in_time_saves_the_search_for_a_sequential_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(sessions, "check_sequential")
    history = write_file(tmp_path, "h.jsonl", STALE.replace("null", "1"))
    assert check([history, "--model", "register", "--level", "sequential"]) == HOLDS


def test_an_order_in_time_proves_nothing_if_a_process_goes_on_without_an_answer(tmp_path: Path) -> None:
    text = "".join(
        f'{{"type": "{kind}", "process": 0, "f": "{f}", "value": {value}}}\n'
        for f, value, end in (("write", 1, "info"), ("read", "null", "ok"), ("read", 1, "ok"))
        for kind in ("invoke", end)
    )
    history = write_file(tmp_path, "h.jsonl", text)
    assert check([history, "--model", "register"]) == HOLDS
    assert check([history, "--model", "register", "--level", "sequential"]) == VIOLATED


def test_a_history_that_is_too_long_for_a_level_is_told_the_limit(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "MAX_OPERATIONS", 1)
    assert check([write_file(tmp_path, "h.jsonl", STALE), "--model", "register", "--level", "causal"]) == UNKNOWN
    assert "unknown: causal: this check takes at most 1 operations" in capsys.readouterr().out


def test_the_reason_is_printed_for_each_impossible_next_operation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = "".join(
        f'{{"type": "{kind}", "process": 0, "f": "{f}", "value": {value}}}\n'
        for f, value in (("write", 1), ("write", 1), ("cas", [2, 1]))
        for kind in ("invoke", "ok")
    )
    assert check([write_file(tmp_path, "h.jsonl", text), "--model", "cas-register"]) == VIOLATED
    assert "after these it would have been answered otherwise" in capsys.readouterr().out


def test_the_cycle_of_a_write_skew_is_drawn(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    history, page = write_file(tmp_path, "h.edn", SKEW), tmp_path / "verdict.html"
    assert check([history, "--model", "list-append", "--html", str(page)]) == VIOLATED
    out = capsys.readouterr().out
    assert "holds: strong-snapshot-isolation" in out
    assert "T0 < T1, since T0 read x before T1 appended 1" in out
    html = page.read_text()
    assert '[0,1,"rw"]' in html and '[1,0,"rw"]' in html
    assert "http" not in html.replace("http-equiv", ""), "the page loads no other files"
    assert check([history, "--model", "list-append", "--level", "snapshot-isolation"]) == HOLDS


def test_a_model_for_the_meaning_of_data(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = "".join(
        f'{{"type": "{kind}", "process": 0, "f": "generate", "value": {value}}}\n'
        for kind, value in (("invoke", "null"), ("ok", 7), ("invoke", "null"), ("ok", 7))
    )
    assert check([write_file(tmp_path, "h.jsonl", text), "--model", "unique-ids"]) == VIOLATED
    assert "given out twice" in capsys.readouterr().out


def test_a_model_can_be_imported_from_a_users_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_file(tmp_path, "my_models.py", "from ostraka.checkers.models import Register\nzero = Register(initial=0)\n")
    monkeypatch.chdir(tmp_path)
    text = STALE.replace("null", "0").replace('"write", "value": 1', '"read", "value": 0')
    assert check([write_file(tmp_path, "h.jsonl", text), "--model", "my_models:zero"]) == HOLDS
    assert check([write_file(tmp_path, "h.jsonl", text), "--model", "my_models:nothing"]) == UNKNOWN


def test_a_history_can_come_from_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    class Stdin:
        buffer = io.BytesIO(STALE.encode())

    monkeypatch.setattr("sys.stdin", Stdin)
    assert check(["-", "--model", "register"]) == VIOLATED


def test_unknown_results_have_their_own_exit_code(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    history = write_file(
        tmp_path, "h.jsonl", STALE.replace("null", '"x"').replace('"write"', '"append"').replace('"read"', '"get"')
    )
    assert check([history, "--model", "kv", "--seconds", "0"]) == UNKNOWN
    assert check([str(tmp_path / "missing"), "--model", "register"]) == UNKNOWN
    assert check([write_file(tmp_path, "broken.jsonl", "{"), "--model", "register"]) == UNKNOWN
    assert "line 1" in capsys.readouterr().err
    assert check([write_file(tmp_path, "h.edn", SKEW), "--model", "list-append", "--level", "causal"]) == UNKNOWN
    assert "unknown: causal can't be checked with list-append" in capsys.readouterr().out


@pytest.mark.parametrize("words", [["--model", "nothing"], ["--model", "queue", "--level", "serializable"], []])
def test_invalid_arguments_are_a_usage_error(words: list[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        check(["h.jsonl", *words])
    assert exit_.value.code == UNKNOWN


# Mistakes of new users.


@pytest.mark.parametrize(
    ("text", "words", "why"),
    [
        ("", [], "there is nothing in it: did the recorder write its events?"),
        ("\n ; only a comment\n", [], "there is nothing in it"),
        ("hello world", [], "it begins with 'hello world'"),
        ('{"type": "done", "process": 0, "f": "read"}', [], "its type is invoke, ok, fail, info"),
        ('{"type": "invoke", "process": 0}', [], "line 1: `f` is missing; the event has type, process"),
        ("{:type :invoke :process 0 :f :read", [], "line 1: the text ends within"),
        ("{:type :info :process :nemesis :f :start}", [], "the history has no operations"),
        (SKEW, ["--model", "unique-ids"], "unique-ids needs operations generate, but the history has only txn"),
        (STALE, ["--model", "json:loads"], "json:loads is not a model"),
        (STALE, ["--model", "kv"], "line 1: many objects are told apart by values of the form [key value]"),
        (STALE, ["--model", "queue", "--initial", "1"], "queue does not support --initial"),
        (STALE, ["--initial", "zero"], "write a text as"),
    ],
)
def test_an_error_names_the_cause_and_the_next_step(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], text: str, words: list[str], why: str
) -> None:
    assert check([write_file(tmp_path, "history", text), *(["--model", "register", *words])]) == UNKNOWN
    assert why in capsys.readouterr().err


def test_a_binary_file_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "h").write_bytes(b"\xff\x00")
    assert check([str(tmp_path / "h"), "--model", "register"]) == UNKNOWN
    assert check([str(tmp_path), "--model", "register"]) == UNKNOWN
    assert "line 1: this is not text in UTF-8" in capsys.readouterr().err


def test_the_format_of_a_history_is_detected_from_its_content(tmp_path: Path) -> None:
    array = "[" + ",".join(STALE.splitlines()) + "]"
    edn = "; from Jepsen\n" + STALE.replace('{"', "{:").replace(', "', ", :").replace('":', "").replace('"', "")
    for text in (STALE, array, edn.replace(":type ", ":type :").replace(":f ", ":f :").replace("null", "nil")):
        assert check([write_file(tmp_path, "history.txt", text), "--model", "register"]) == VIOLATED


def test_options_for_the_meaning_of_recorded_values(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    history = write_file(tmp_path, "h", STALE)
    assert check([history, "--model", "register", "--nil-reads-anything"]) == HOLDS
    zero = write_file(tmp_path, "zero", STALE.replace('"write", "value": 1', '"read", "value": 0').replace("null", "0"))
    assert check([zero, "--model", "register"]) == VIOLATED
    assert check([zero, "--model", "cas-register", "--initial", "0"]) == HOLDS
    capsys.readouterr()
    refused = STALE.replace('"f": "read"', '"f": "cas", "value": [1, 2]').replace(', "value": null', "")
    refused = refused.replace('{"type": "ok", "process": 1', '{"type": "fail", "process": 1')
    assert check([write_file(tmp_path, "cas", refused), "--model", "cas-register"]) == HOLDS
    assert check([write_file(tmp_path, "cas", refused), "--model", "cas-register", "--failed-cas-answers"]) == VIOLATED


def test_weaker_levels_that_hold_are_printed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check([write_file(tmp_path, "h", STALE), "--model", "register"]) == VIOLATED
    out = capsys.readouterr().out
    assert out.startswith("2 operations by 2 processes: 2 answered")
    assert out.endswith("holds: sequential\n")


DEQUEUED_TWICE = "".join(
    f'{{"type": "{kind}", "process": 0, "f": "{f}", "value": 1}}\n'
    for f in ("enqueue", "dequeue", "dequeue")
    for kind in ("invoke", "ok")
)


@pytest.mark.parametrize(
    ("text", "model", "level", "verdict"),
    [
        (STALE, "register", "linearizable", "not linearizable: "),
        (STALE, "register", "read-your-writes", ""),
        (STALE.replace('"process": 1', '"process": 0'), "register", "sequential", "not sequentially consistent: "),
        (
            STALE.replace('"process": 1', '"process": 0'),
            "register",
            "read-your-writes",
            "read-your-writes does not hold",
        ),
        (SKEW, "list-append", "strict-serializable", "violated: strict-serializable, by G2-item"),
        (SKEW, "list-append", "snapshot-isolation", ""),
        (DEQUEUED_TWICE, "total-queue", "total-queue", "violated: total-queue"),
        (
            SKEW.replace("append", "w").replace("[]", "nil"),
            "rw-register",
            "serializable",
            "violated: serializable, in every ",
        ),
    ],
)
def test_a_violation_is_printed_before_other_levels_are_checked(
    text: str,
    model: str,
    level: str,
    verdict: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    outputs = []

    monkeypatch.setattr(
        "ostraka.cli.commands.tools.check._TimeLimit.violated", lambda _: outputs.append(capsys.readouterr().out)
    )
    holds = check([write_file(tmp_path, "history", text), "--model", model, "--level", level])
    assert holds == (VIOLATED if verdict else HOLDS)
    assert len(outputs) == bool(verdict), "there is a second search only after a violation"
    assert verdict in "".join(outputs)


def test_an_exception_in_a_model_gives_no_verdict(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write_file(
        tmp_path,
        "broken_models.py",
        "from ostraka.checkers.models import CasRegister\n"
        "class Broken(CasRegister):\n    def step(self, state, operation):\n        return 1 / 0\n"
        "broken = Broken()\n",
    )
    monkeypatch.chdir(tmp_path)
    assert check([write_file(tmp_path, "h", STALE), "--model", "broken_models:broken"]) == UNKNOWN
    assert "so the result is unknown" in capsys.readouterr().err


# Histories with several keys, or with missing fields.


def history(*calls: tuple[object, ...], key: str = "") -> str:
    """A history of sequential calls: each is f, argument and result."""
    lines = [
        {"type": kind, "process": 0, "f": f, "value": value, **({"key": key} if key else {})}
        for f, argument, result in calls
        for kind, value in (("invoke", argument), ("ok", result))
    ]
    return "".join(json.dumps(line) + "\n" for line in lines)


INDEPENDENT: dict[str, list[tuple[str, object, object]]] = {
    "register": [("write", 1, 1), ("read", None, 1)],
    "cas-register": [("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, 2)],
    "kv": [("put", 1, 1), ("get", None, 1)],
    "set": [("add", 1, 1), ("read", None, [1])],
    "queue": [("enqueue", 1, 1), ("dequeue", None, 1)],
    "counter": [("add", 1, 1), ("read", None, 1)],
    "mutex": [("acquire", None, None), ("release", None, None)],
    "multi-register": [("txn", [["w", 1, 2]], [["w", 1, 2]]), ("txn", [["r", 1, None]], [["r", 1, 2]])],
    "bank": [("read", None, {"a": 10}), ("read", None, {"a": 10})],
    "set-full": [("add", 1, 1), ("read", None, [1])],
    "counter-bounds": [("add", 1, 1), ("read", None, 1)],
    "total-queue": [("enqueue", 1, 1), ("dequeue", None, 1)],
    "unique-ids": [("generate", None, 1), ("generate", None, 2)],
    "long-fork": [("txn", [["w", 1, 1]], [["w", 1, 1]]), ("txn", [["r", 1, None]], [["r", 1, 1]])],
    "causal-reverse": [("write", 1, 1), ("read", None, [1])],
}


def test_every_model_has_an_example_below() -> None:
    assert {*MODELS, *CHECKS} == {*INDEPENDENT}


@pytest.mark.parametrize("model", INDEPENDENT)
def test_each_key_can_be_checked_on_its_own(model: str, tmp_path: Path) -> None:
    calls = INDEPENDENT[model]
    keyed = [(f, [key, argument], [key, result]) for f, argument, result in calls for key in "xy"]
    if model != "kv":  # kv always has several keys.
        assert check([write_file(tmp_path, "h", history(*calls)), "--model", model]) == HOLDS
    assert check([write_file(tmp_path, "keyed", history(*keyed)), "--model", model, "--independent"]) == HOLDS
    if model in MODELS:
        words = ["--model", model, "--independent", "--level", "sequential"]
        assert check([write_file(tmp_path, "keyed", history(*keyed)), *words]) == HOLDS
    if "txn" not in {call[0] for call in calls}:
        fields = history(*calls, key="x") + history(*calls, key="y")
        assert check([write_file(tmp_path, "fields", fields), "--model", model]) == HOLDS


def test_a_violation_names_its_key(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = history(
        ("generate", ["x", None], ["x", 1]), ("generate", ["y", None], ["y", 1]), ("generate", ["y", None], ["y", 1])
    )
    assert check([write_file(tmp_path, "h", text), "--model", "unique-ids", "--independent"]) == VIOLATED
    assert "y: 1 was given out twice" in capsys.readouterr().out


def test_independent_keys_are_refused_for_transactions(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        check([write_file(tmp_path, "h", SKEW), "--model", "list-append", "--independent"])
    assert exit_.value.code == UNKNOWN
    assert "--independent does not work with list-append" in capsys.readouterr().err


def test_events_of_transactions_need_no_field_f(tmp_path: Path) -> None:
    text = SKEW.replace(":f :txn, ", "")
    assert check([write_file(tmp_path, "h", text), "--model", "list-append"]) == VIOLATED
    assert check([write_file(tmp_path, "h", text), "--model", "list-append", "--level", "snapshot-isolation"]) == HOLDS


def test_events_need_the_field_process_if_the_level_depends_on_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    sequential = write_file(tmp_path, "sequential", re.sub(r'"process": ., ', "", STALE))
    assert check([sequential, "--model", "register"]) == VIOLATED
    assert "by 1 process" in capsys.readouterr().out
    concurrent = write_file(
        tmp_path, "concurrent", "".join(re.sub(r'"process": ., ', "", STALE).splitlines(True)[i] for i in (0, 2, 1, 3))
    )
    assert check([concurrent, "--model", "register"]) == HOLDS
    assert check([concurrent, "--model", "register", "--level", "sequential"]) == UNKNOWN
    assert "add the field `process` to each event" in capsys.readouterr().err
    locks = write_file(tmp_path, "locks", re.sub('"f": "(read|write)"', '"f": "acquire"', Path(concurrent).read_text()))
    assert check([locks, "--model", "mutex"]) == UNKNOWN
    assert "add the field `process` to each event" in capsys.readouterr().err


def test_an_unknown_operation_is_reported_with_its_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = "\n\n" + STALE.replace('"read"', '"raed"')
    assert check([write_file(tmp_path, "h", text), "--model", "register"]) == UNKNOWN
    assert "line 5: Register knows read and write; the history has: 1: raed" in capsys.readouterr().err
