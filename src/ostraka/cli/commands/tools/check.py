"""`ostraka check`: checks a recorded history of any database for consistency."""

from __future__ import annotations

import argparse
import sys
import textwrap
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import msgspec

from ostraka.checkers import domain, linearizability, lists, registers, sessions, staleness
from ostraka.checkers.answers import check_answers
from ostraka.checkers.history import (
    HistoryError,
    Keyed,
    Operation,
    OperationError,
    Type,
    Unnamed,
    freeze,
    operations,
    parse,
    show,
    where,
)
from ostraka.checkers.html_report import Section, page
from ostraka.checkers.isolation import Anomaly, Level, Verdict, implied
from ostraka.checkers.linearization import Explanation, explain
from ostraka.checkers.models import MODELS, CasRegister, Independent, Model, Register, Together, by_key
from ostraka.checkers.search import orders
from ostraka.checkers.sessions import Guarantee
from ostraka.cli.durations import duration_argument, seconds_argument
from ostraka.cli.paths import path_text
from ostraka.cli.streams import OutputFailed
from ostraka.cli.symbols import spell_missing_symbols
from ostraka.model.durations import upper_bound
from ostraka.text import invisible_hint, printable

HOLDS, VIOLATED, UNKNOWN = 0, 1, 2  # Exit codes.
LINEARIZABLE, BOUNDED, SEQUENTIAL = "linearizable", "bounded", "sequential"

MAX_WEAKER_CONFIGURATIONS: Final = 100_000
"""Maximum number of configurations in the search for weaker levels that still hold."""
MAX_WEAKER_OPERATIONS: Final = 1000
"""Maximum length of a history for which weaker session guarantees are checked after a violation."""
SHORT_SEARCH_STEPS: Final = 50  # Search steps for each operation, when a stronger level is tried first.

CheckResult = tuple[bool | None, list[Section]]
"""The result of a check: True, False, or None if it is unknown; and the sections of the HTML report."""

_TRANSACTION_CHECKS: Final[dict[str, Callable[..., Verdict]]] = {
    "list-append": lists.check_list_append,
    "rw-register": registers.check_registers,
}
_DEFAULT_FUNCTION: Final = {
    **dict.fromkeys(("list-append", "rw-register", "multi-register", "long-fork"), "txn"),
    "unique-ids": "generate",
}
"""The value of `f` in events without this field, for models with a single kind of operation."""


def _wrapped(title: str, names: Iterable[str]) -> str:
    text = f"{title} {', '.join(names)}"
    return textwrap.fill(text, 100, subsequent_indent="    ", break_on_hyphens=False)


_TIMEOUT: Final = "time limit reached: increase --seconds, or use a shorter history"

_EPILOG: Final = f"""\
{_wrapped("Models for single objects:", MODELS)}; or your own: module:name
{_wrapped("  Levels:", (LINEARIZABLE, BOUNDED, SEQUENTIAL))}
{_wrapped("  More levels for register:", Guarantee)}
{_wrapped("Models for transactions:", _TRANSACTION_CHECKS)}
{_wrapped("  Levels:", Level)}
{_wrapped("Models for the meaning of data, such as a constant sum of bank accounts:", domain.CHECKS)}
Exit codes: 0 the level holds, 1 it is violated, 2 unknown, invalid history, or wrong usage."""


def check(arguments: Sequence[str]) -> int:
    """Run `ostraka check HISTORY --model MODEL`. Returns the exit code."""
    spell_missing_symbols()
    options = _parse(arguments)
    data = b""
    try:
        data = sys.stdin.buffer.read() if options.history == "-" else Path(options.history).read_bytes()
        events = parse(data, _DEFAULT_FUNCTION.get(options.model))
        history = operations(events)
        options.independent |= any(isinstance(operation.argument, Keyed) for operation in history)
        report = _Report(_summary(history))
        if ":" not in options.model:  # In a user's own model, any function may have a result.
            is_keyed = options.independent or isinstance(MODELS.get(options.model), Independent)
            if note := check_answers(events, history, options.model, is_keyed):
                print(printable(f"ostraka check: {options.history}: {note}"), file=sys.stderr)
        if options.level == BOUNDED:
            options.moved_back = staleness.by_recorded_time(events, options.max_staleness)
        holds, sections = _check(history, options, report)
        order = _explain(history, options) if options.html and holds is not None else None
    except OSError as error:
        return _print_error(f"{options.history}: {error.strerror}")
    except OperationError as error:
        return _print_error(f"{options.history}: {where(events, error.operation.called)}: {error}")
    except HistoryError as error:
        return _print_error(f"{options.history}: {error}{invisible_hint(data.decode('utf-8-sig', 'replace'))}")
    except (ValueError, MemoryError) as error:
        return _print_error(f"{options.history}: {error or 'there is not enough memory to check it'}")
    except OutputFailed:
        raise
    except Exception as error:  # noqa: BLE001 (a user's own model may raise any error, which is no violation)
        traceback.print_exc()
        return _print_error(f"{options.history}: the check ended with an error, so the result is unknown: {error!r}")
    if options.html:
        result = "is undecided" if holds is None else "holds" if holds else "is violated"
        title = f'{options.history} ({options.model}): "{options.level}" {result}'
        text = page(title, holds, report.lines, sections, history, order)
        try:
            Path(options.html).write_text(text, encoding="utf-8")
        except OSError as error:
            return _print_error(f"{options.html} can't be written: {error.strerror}; give --html another file")
    return UNKNOWN if holds is None else HOLDS if holds else VIOLATED


def _explain(history: Sequence[Operation], options: argparse.Namespace) -> Explanation | None:
    """The order that explains the history, for the HTML page.

    None: the level requires no order in time, or there is not enough memory to find one.
    """
    if options.level != LINEARIZABLE:
        return None
    try:
        return explain(history, _model(options, LINEARIZABLE), _TimeLimit(options.seconds))
    except MemoryError:
        return None  # The result of the check is known, and the page shows it.


class _Report:
    """The output of `ostraka check`: the summary of the history, and then each result as soon as it is known."""

    def __init__(self, summary: str) -> None:
        self._summary = [summary]
        self.lines: Final[list[str]] = []

    def add(self, *texts: str) -> None:
        """Print lines, and keep them for the HTML page."""
        self.lines.extend(texts)
        lines = "\n".join([*self._summary, *texts]).split("\n")
        print(*map(printable, lines), sep="\n", flush=True)
        self._summary.clear()


def _print_error(message: str) -> int:
    print(printable(f"ostraka check: {message}"), file=sys.stderr)
    return UNKNOWN


def _summary(history: Sequence[Operation]) -> str:
    types = Counter(operation.type for operation in history)
    processes = len({operation.process for operation in history})
    by = f"{processes:,} process{'es' if processes > 1 else ''}"
    results = f"{types[Type.OK]:,} answered, {types[Type.FAIL]:,} refused, {types[Type.INFO]:,} with unknown outcome"
    return f"{len(history):,} operations by {by}: {results}"


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="ostraka check",
        description="Check a recorded history of operations for consistency.\n"
        "The history has one event per line, in JSON or in Jepsen's EDN format.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("history", type=path_text, help="file with the history; -: standard input")
    parser.add_argument("--model", required=True, help="type of the data; see the list below")
    parser.add_argument("--level", help="consistency level to check; default: the strongest of the model")
    parser.add_argument(
        "--max-staleness",
        type=duration_argument,
        metavar="DURATION",
        help="for the level bounded: how old the result of a read may be, such as 500ms",
    )
    parser.add_argument(
        "--independent",
        action="store_true",
        help="check each key on its own; values in the history have the form [key value]",
    )
    recorded = parser.add_argument_group("meaning of values in the history, for register, cas-register and kv")
    recorded.add_argument("--initial", metavar="JSON", help="value before the first write; default: null")
    recorded.add_argument(
        "--nil-reads-anything", action="store_true", help="a read with the result nil matches any value, as in Knossos"
    )
    recorded.add_argument(
        "--failed-cas-answers", action="store_true", help="a failed cas proves that the register had another value"
    )
    parser.add_argument(
        "--seconds", type=seconds_argument, default=60.0, help="maximum time for the search; default: 60"
    )
    parser.add_argument(
        "--html",
        type=path_text,
        metavar="FILE",
        help="write a web page with the whole history, the order that explains it, and the violation",
    )
    options = parser.parse_args(arguments)
    if options.model not in (*MODELS, *_TRANSACTION_CHECKS, *domain.CHECKS) and ":" not in options.model:
        names = ", ".join([*MODELS, *_TRANSACTION_CHECKS, *domain.CHECKS])
        parser.error(f"there is no model {options.model!r}; give one of {names}, or your own as module:name")
    allowed = _levels(options.model)
    options.level = options.level or allowed[0]
    if options.level not in allowed:
        parser.error(f"{options.model} has no level {options.level!r}; its levels are {', '.join(allowed)}")
    if (options.level == BOUNDED) != (options.max_staleness is not None):
        parser.error("--level bounded and --max-staleness belong together: give both, or none")
    if options.independent and options.model in _TRANSACTION_CHECKS:
        parser.error(f"--independent does not work with {options.model}: its transactions already name their keys")
    return options


def _levels(model: str) -> list[str]:
    """The levels of a model, the default first."""
    if model in _TRANSACTION_CHECKS:
        return [Level.STRICT_SERIALIZABLE, *[level for level in Level if level is not Level.STRICT_SERIALIZABLE]]
    if model in domain.CHECKS:
        return [model]
    return [LINEARIZABLE, BOUNDED, SEQUENTIAL, *(Guarantee if model == "register" else ())]


def _check(history: Sequence[Operation], options: argparse.Namespace, report: _Report) -> CheckResult:
    if not history:
        raise ValueError("the history has no operations: did the recorder write its events?")
    if options.level not in (LINEARIZABLE, BOUNDED, *domain.CHECKS):
        _require_processes(history, options)
    time_limit = _TimeLimit(options.seconds)
    if options.model in _TRANSACTION_CHECKS:
        return _check_transactions(history, options, time_limit, report)
    if options.model in domain.CHECKS:
        return _check_data(history, options, time_limit, report)
    if options.level in list(Guarantee):
        return _check_sessions(history, options, time_limit, report)
    return _check_object(history, options, time_limit, report)


def _require_processes(history: Sequence[Operation], options: argparse.Namespace) -> None:
    if any(isinstance(operation.process, Unnamed) for operation in history):
        raise ValueError(
            f"operations overlap, and {options.model} ({options.level}) needs to know the process of each operation: "
            " add the field `process` to each event"
        )


def _check_data(
    history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit, report: _Report
) -> CheckResult:
    name = options.model
    expected, actual = domain.OPERATIONS[name], sorted({operation.f for operation in history})
    if not set(expected) & set(actual):
        raise ValueError(
            f"{name} needs operations {' and '.join(expected)}, but the history has only {', '.join(actual)}"
        )
    failures: list[domain.Failure] = []
    for key, part in by_key(history).items() if options.independent else [(None, history)]:
        for failure in domain.CHECKS[name].find(part):
            if failure is not None:
                if options.independent:
                    failure = msgspec.structs.replace(failure, what=f"{show(key)}: {failure.what}")
                if not failures:
                    report.add(f"violated: {name}")
                    time_limit.violated()
                failures.append(failure)
                report.add(str(failure))
            if not time_limit():
                report.add(
                    "time limit reached: there may be more violations" if failures else f"unknown: {name}: {_TIMEOUT}"
                )
                return False if failures else None, _sections(failures)
    if not failures:
        report.add(f"holds: {name}")
    return not failures, _sections(failures)


def _sections(failures: Sequence[domain.Failure]) -> list[Section]:
    return [Section(failure.what, str(failure), failure.culprits) for failure in failures[:20]]


def _check_sessions(
    history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit, report: _Report
) -> CheckResult:
    level = Guarantee(options.level)
    verdict = sessions.check_sessions(history, options.independent, time_limit, level)
    holds = verdict.holds(level)
    if holds is False:
        report.add(*[str(breach) for breach in verdict.breaches if breach.guarantee is level])
        time_limit.violated()
        verdict = sessions.check_sessions(history, options.independent, time_limit)
        kept = [guarantee for guarantee in Guarantee if verdict.holds(guarantee)]
        report.add(f"holds: {', '.join(kept) or 'nothing'}")
    elif holds:
        report.add(f"holds: {level}")
    elif len(history) > sessions.MAX_OPERATIONS:
        report.add(f"unknown: {level}: this check takes at most {sessions.MAX_OPERATIONS:,} operations: record fewer")
    else:
        report.add(f"unknown: {level}: {_TIMEOUT}")
    sections = [
        Section(f"{breach.guarantee}: {breach.pattern}", breach.story, breach.culprits) for breach in verdict.breaches
    ]
    return holds, sections


def _check_transactions(
    history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit, report: _Report
) -> CheckResult:
    level, check_history = Level(options.level), _TRANSACTION_CHECKS[options.model]

    def found() -> None:
        report.add(f"violated: {level}, in every possible order of the writes")
        time_limit.violated()

    verdict = check_history(history, go_on=time_limit, level=level, found=found)
    holds = verdict.holds(level)
    if holds:
        report.add(f"holds: {level}")
    elif holds is False:
        anomaly = verdict.broken[level]
        if report.lines:  # The function `found` has already reported the violation.
            report.add(*[f"  {line}" for line in anomaly.story])
        else:
            report.add(f"violated: {level}, by {anomaly}")
            time_limit.violated()
        report.add(*_other_levels(check_history(history, go_on=time_limit, known=anomaly), level, anomaly))
    elif level not in verdict.judged:
        report.add(f"unknown: {level} can't be checked with {options.model}")
    elif not orders.has_solver():
        report.add(f"unknown: {level}: the check needs a SAT solver: pip install python-sat")
    else:
        report.add(f"unknown: {level}: {_TIMEOUT}")
    shown = verdict.anomalies[:20]
    return holds, [
        Section(anomaly.name, "\n".join(anomaly.story), anomaly.culprits, anomaly.edges) for anomaly in shown
    ]


def _other_levels(verdict: Verdict, level: Level, reported: Anomaly) -> list[str]:
    """The result lines for all levels except `level`: the strongest that hold, and the weakest that are violated.

    `reported`: the anomaly that was printed already.
    """
    unknown = [other for other in verdict.unknown if other is not level and level not in implied(other)]
    strongest = ", ".join(verdict.strongest())
    lines = [f"holds: {strongest or 'nothing'}"] if strongest or not unknown else []
    for broken in verdict.weakest_broken():
        if broken is not level:
            anomaly = verdict.broken[broken]
            lines.append(f"violated: {broken}, by {anomaly.name if anomaly == reported else anomaly}")
    return [*lines, f"unknown: {', '.join(unknown)}"] if unknown else lines


# Models of single objects.


def _model(options: argparse.Namespace, level: str) -> Model:
    """The model to check this level with. Raises ValueError."""
    if options.model in MODELS:
        model = MODELS[options.model]
    else:
        module, _, attribute = options.model.partition(":")
        sys.path.insert(0, "")
        try:
            model = getattr(import_module(module), attribute)
        except (ImportError, AttributeError) as error:
            raise ValueError(f"the model {options.model} can't be imported: {error}") from error
        if missing := [name for name in ("initial", "step", "relevant", "parts") if not hasattr(model, name)]:
            raise ValueError(
                f"{options.model} is not a model: it has no attribute {missing[0]}; see ostraka.checkers.models.Model"
            )
    keyed = isinstance(model, Independent)
    model = _with_options(model.model if isinstance(model, Independent) else model, options)
    if not keyed and not options.independent:
        return model
    return Together(model) if level == SEQUENTIAL else Independent(model)


def _with_options(model: Model, options: argparse.Namespace) -> Model:
    """Apply the options about the meaning of values, such as --initial, to the model. Raises ValueError."""
    changes: dict[str, Any] = {}
    if options.initial is not None:
        try:
            changes["initial"] = freeze(msgspec.json.decode(options.initial))
        except msgspec.DecodeError as error:
            raise ValueError(f"--initial {options.initial}: {error}; write a text as '\"text\"'") from error
    if options.nil_reads_anything:
        changes["nil_reads_anything"] = True
    if options.failed_cas_answers:
        changes["failed_cas_answers"] = True
    if not changes:
        return model
    if not isinstance(model, CasRegister if options.failed_cas_answers else Register):
        raise ValueError(
            f"{options.model} does not support --{' or --'.join(name.replace('_', '-') for name in changes)}"
        )
    return replace(model, **changes)


def _check_object(
    history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit, report: _Report
) -> CheckResult:
    verdict: linearizability.Verdict | sessions.Sequential
    model = _model(options, options.level)
    if getattr(model, "tells_processes", False):
        _require_processes(history, options)

    def found(reason: str) -> None:
        report.add(f"not {kind}: {reason}")
        time_limit.violated()

    if options.level == SEQUENTIAL:
        kind, level = "sequentially consistent", Level.STRONG_SESSION_SERIALIZABLE
        if _is_linearizable_in_process_order(history, options, time_limit):
            verdict = sessions.Sequential(True)
        else:
            verdict = sessions.check_sequential(history, model, go_on=time_limit, found=found)
    elif options.level == BOUNDED:
        return _check_staleness(history, options, time_limit, report, model)
    else:
        kind, level = "linearizable", Level.STRICT_SERIALIZABLE
        verdict = linearizability.check(history, model, go_on=time_limit, found=found)
    if verdict.holds is not False:
        report.add(str(verdict))
        return verdict.holds, []
    report.add(*[f"  {culprit}" for culprit in verdict.culprits])
    sections = [Section("no order explains these operations", verdict.why, verdict.culprits)]
    cycle = registers.explain(verdict.culprits, level, getattr(model, "initial", None), time_limit)
    if cycle is not None:
        lines = "\n".join(f"  {line}" for line in cycle.story)
        report.add("no order is possible, because of this cycle:", lines)
        sections = [Section("a cycle", lines, cycle.culprits, cycle.edges)]
    elif isinstance(verdict, linearizability.Verdict) and verdict.story:
        report.add("no operation can come next:", *[f"  {line}" for line in verdict.story])
    report.add(f"holds: {_find_weaker_levels(history, options, time_limit)}")
    if not options.independent and all(isinstance(culprit.argument, tuple) for culprit in verdict.culprits):
        report.add(
            "All values were checked as values of one object. If they have the form [key value], use --independent."
        )
    return False, sections


def _is_linearizable_in_process_order(
    history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit
) -> bool:
    """True if a short search finds an order in time. It proves sequential consistency, whose own search is slower."""
    unanswered = set()
    for operation in history:
        if operation.process in unanswered:  # The order in time may have its earlier operation after this one.
            return False
        if operation.answered is None:
            unanswered.add(operation.process)
    steps = SHORT_SEARCH_STEPS * len(history)
    return linearizability.check(history, _model(options, LINEARIZABLE), steps, go_on=time_limit).holds is True


def _check_staleness(
    history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit, report: _Report, model: Model
) -> CheckResult:
    limit = upper_bound(options.max_staleness)

    def found(reason: str) -> None:
        report.add(f"some reads are more than {limit} old: {reason}")
        time_limit.violated()

    verdict = staleness.check_bounded(history, options.moved_back, model, time_limit, found)
    if verdict.holds is not False:
        report.add(f"no read is more than {limit} old" if verdict.holds else f"unknown: {verdict.why}")
        return verdict.holds, []
    report.add(*[f"  {culprit}" for culprit in verdict.culprits])
    return False, [Section("no order explains these operations", verdict.why, verdict.culprits)]


def _find_weaker_levels(history: Sequence[Operation], options: argparse.Namespace, time_limit: _TimeLimit) -> str:
    """The names of the strongest levels that hold although the checked level is violated, from a short search."""
    if any(isinstance(operation.process, Unnamed) for operation in history):
        return "unknown, because the events have no field `process`"
    nothing = "no level of this model"
    if options.level == LINEARIZABLE:
        model = _model(options, SEQUENTIAL)
        in_order = sessions.check_sequential(
            history, model, most_configurations=MAX_WEAKER_CONFIGURATIONS, go_on=time_limit
        ).holds
        if in_order:
            return SEQUENTIAL
        if in_order is None:
            nothing = "unknown after a short search"
    kept: list[Guarantee] = []
    if options.model == "register" and len(history) <= MAX_WEAKER_OPERATIONS:
        try:
            verdict = sessions.check_sessions(history, options.independent, time_limit)
        except ValueError:
            return "unknown, because some values were written twice"
        kept = [guarantee for guarantee in Guarantee if verdict.holds(guarantee)]
    strongest = [level for level in kept if level in list(Guarantee)[4:]] or kept
    return ", ".join(strongest) or nothing


class _TimeLimit:
    """The time limit of a search. A call returns False once the limit is reached.

    On a terminal, it also shows the progress.
    """

    def __init__(self, seconds: float) -> None:
        self._start: Final = time.monotonic()
        self._seconds: Final = seconds
        self._cpu_end: float | None = None
        self._shown = 0.0

    def violated(self) -> None:
        """Limit the rest of the search to the CPU time used so far.

        The rest finds the operations that show the violation, and the weaker levels that hold.
        """
        self._cpu_end = 2 * time.process_time()

    def __call__(self) -> bool:
        if self._cpu_end is not None:
            return time.process_time() < self._cpu_end
        spent = time.monotonic() - self._start
        if sys.stderr.isatty() and spent - self._shown >= 1:
            self._shown = spent
            print(f"\rsearching for {spent:.0f} of {self._seconds:.0f} s", end="", file=sys.stderr, flush=True)
        return spent < self._seconds
