"""The fingerprint of a class by its source: a hash of the statements that define it, and everything that they name.

The values of globals can't tell an edit from a member's name, a counter or a cache. Their statements can: `FEE = 2` is
another one than `FEE = 1`, while `NAME = sys.argv[1]` is the same on all members. For a name without a source, the
loaded value counts (`fingerprint`).

A statement belongs to the part of the name that it defines, assigns or calls, also inside a class or an `if`.

Evidence: tests/embed/test_fingerprint.py.
"""

from __future__ import annotations

import ast
import logging
import sys
import tokenize
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import resolve_name
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any, Final

from ostraka.embed.classes.fingerprint import Part, Walk, attribute, digest_of, is_standard, version_of

Reference = tuple[str, ...]
"""The name of a module, and a chain of attributes."""
FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_DEFINITIONS: Final = (*FUNCTIONS, ast.ClassDef)


def source_parts(cls: type) -> dict[str, str]:
    """Returns no parts unless the class is defined at the top of a module with a source file."""
    return Sources(Walk(cls.__module__), cls.__module__).parts(cls)


class Sources:
    """Follows names through the modules of a program."""

    def __init__(self, loaded: Walk, module: str) -> None:
        self._module: Final = module
        self._loaded: Final = loaded
        self._writers: Final[dict[str, dict[str, list[ast.stmt]]]] = {}  # By module and global.
        self._outlines: Final[dict[ast.stmt, str]] = {}  # The digests of the statements that are hashed.
        self._globals: Final[set[tuple[str, str]]] = set()  # The hashed globals, with their modules.
        # Modules that every member imports under this name. Others may be the script, or chosen at the start.
        self._named: Final[set[str]] = set()

    def parts(self, cls: type) -> dict[str, str]:
        module, name = cls.__module__, cls.__qualname__
        if not self.writers_of(module, name) or vars(sys.modules[module]).get(name) is not cls:
            return {}
        self.add([(module, name)])
        return self._loaded.parts(unnamed=self._writers.keys() - self._named)

    def part_name(self, module: str, name: str) -> str:
        return self._loaded.full_name("" if module in self._writers and module not in self._named else module, name)

    def add(self, pending: list[Reference]) -> None:
        """Hash these globals, and all that they name."""
        visited = set()
        while pending:
            reference = pending.pop()
            if reference not in visited and reference[0] in sys.modules and not is_standard(reference[0]):
                visited.add(reference)
                pending += self._follow(*reference)

    def _statements(self, module: str) -> list[ast.stmt]:
        """The statements of a module, without those that do nothing, such as docstrings."""
        tree = parse(module)
        for node in ast.walk(tree):
            if isinstance(node, _DEFINITIONS):
                node.body = [statement for statement in node.body if not _does_nothing(statement)]
        return tree.body

    def _is_listed(self, node: Any, scope: str) -> bool:
        """False for a method. A new one must not change the part of its class, which each call reaches."""
        return not (scope and isinstance(node, FUNCTIONS))

    def writers_of(self, module: str, name: str) -> list[ast.stmt]:
        """The statements at the top of a module that may set or change a global."""
        if module not in self._writers:
            self._writers[module] = defaultdict(list)
            for statement in () if self._loaded.is_library(module) else self._statements(module):
                for written in set(written_by(statement)):
                    self._writers[module][written].append(statement)
        return self._writers[module][name]

    def _follow(self, module: str, *path: str) -> Iterator[Reference]:
        namespace = vars(sys.modules[module])
        if self._loaded.is_library(module):
            self._named.add(module)
            self._loaded.add(*version_of(module))
        elif not path:
            yield from [(module, name) for name in sorted(namespace) if self.writers_of(module, name)]
        if not path or path[0].startswith("__"):
            return
        value = namespace.get(path[0])
        if type(value) is ModuleType:
            if value.__name__.rpartition(".")[2] == path[0]:
                self._named.add(value.__name__)
            yield value.__name__, *path[1:]
            if self._loaded.is_library(value.__name__):
                return
        writers = self.writers_of(module, path[0])
        stars = self.writers_of(module, "*") if path[0] in namespace else []
        for statement in (*writers, *stars):
            yield from self._origins(statement, namespace, path)
        if writers or stars:
            yield from self._hash_global(module, path[0], writers)
            if stars:
                yield from self._hash_global(module, "*", stars)
            self._loaded.add(*[Part(module, *value) for value in _loaded_values(writers, path[0], value)])
            targets = _registered(value) + (_subclasses(value) if _lists_subclasses(writers, path) else [])
            yield from sorted({(target.__module__, target.__qualname__) for target in targets})
        elif path[0] in namespace and type(value) is not ModuleType:
            self._loaded.add(attribute(Part(module, path[0], value), path[1:]))

    def _origins(self, statement: ast.stmt, namespace: dict[str, Any], path: tuple[str, ...]) -> list[Reference]:
        origins = list(imported_by(statement, namespace, path))
        if isinstance(statement, ast.Import | ast.ImportFrom):
            self._named.update(origin[0] for origin in origins)
        return origins

    def _hash_global(self, module: str, name: str, writers: list[ast.stmt]) -> Iterator[Reference]:
        """Hash the writers of a global, and their order."""
        if (module, name) in self._globals:
            return
        self._globals.add((module, name))
        for statement in writers:
            if isinstance(statement, ast.Import | ast.ImportFrom):
                continue
            if statement not in self._outlines:
                self._outlines[statement] = digest_of(self._outline(statement, module))
                yield from self._references(statement, module)
            if not _sets_only_in_calls(statement, name):
                self._loaded.texts[module, name].append(self._outlines[statement])

    def _outline(self, node: Any, module: str, scope: str = "") -> str:
        """The text of a node, with only the names of the parts in it. Their texts are added to these parts."""
        if isinstance(node, list):
            texts = [(item, self._outline(item, module, scope)) for item in node]
            return digest_of([text for item, text in texts if self._is_listed(item, scope)])
        if not isinstance(node, ast.AST):
            return repr(node)
        if isinstance(node, (*FUNCTIONS, ast.expr)):
            text = ast.dump(node)
        else:
            inner = f"{scope}{node.name}." if isinstance(node, ast.ClassDef) else scope
            text = type(node).__name__ + self._outline([field for _, field in ast.iter_fields(node)], module, inner)
        if name := _part_name(node):
            self._loaded.texts[module, scope + name].append(text)
            if module == self._module or isinstance(node, FUNCTIONS):
                self._loaded.logic.add((module, scope + name))
        return name or text

    def _references(self, statement: ast.stmt, module: str) -> Iterator[Reference]:
        """Yield everything that a statement names."""
        namespace = vars(sys.modules[module])
        if isinstance(statement, _DEFINITIONS):  # Its calls count, too, such as `configure(fee=2)`.
            yield module, statement.name
        imports = [node for node in ast.walk(statement) if isinstance(node, ast.Import | ast.ImportFrom)]
        for path in read_by(statement, namespace):
            yield module, *path
            for node in imports:
                yield from self._origins(node, namespace, path)


def parse(module: str) -> ast.Module:
    path = getattr(sys.modules.get(module), "__file__", None) or ""
    with suppress(OSError, SyntaxError, ValueError), tokenize.open(path) as file:
        return ast.parse(file.read())
    return ast.Module([], [])


def _does_nothing(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Pass) or (
        isinstance(statement, ast.Expr) and type(statement.value) is ast.Constant
    )


def _part_name(node: ast.AST) -> str:
    """Returns "" for a node that belongs to the part around it."""
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return node.name
        case ast.Assign([target]) | ast.AnnAssign(target) | ast.AugAssign(target):
            return ".".join(path_of(target) or root_of(target))
        case ast.Expr(ast.Call(function)) if path := path_of(function):
            return ".".join(path) + "()"
    return ""


def _sets_only_in_calls(writer: ast.stmt, name: str) -> bool:
    """True if only the calls of a function or of methods set this global, so their position doesn't count."""
    if not isinstance(writer, _DEFINITIONS) or writer.name == name:
        return False
    body = writer.body if isinstance(writer, ast.ClassDef) else []
    return not any(name in written_by(statement) for statement in body if not isinstance(statement, FUNCTIONS))


def _loaded_values(writers: list[ast.stmt], name: str, value: Any) -> list[tuple[str, Any]]:
    """Loaded code and plain numbers, since a deploy may have replaced the file after its import."""
    match writers:
        case [ast.Assign(value=ast.Constant(number))] if type(number) in (int, float) and number:
            return [(name, value)]  # 0 may be a counter, or a placeholder that another module fills.
        case [ast.FunctionDef(name=defined), *_] if defined == name and type(value) is FunctionType:
            return [(name, value.__code__)]
        case [ast.ClassDef(name=defined, body=body), *_] if defined == name and isinstance(value, type):
            methods = {node.name: vars(value).get(node.name) for node in body if isinstance(node, FUNCTIONS)}
            return [
                (f"{name}.{key}", method.__code__) for key, method in methods.items() if type(method) is FunctionType
            ]
    return []


def _registered(value: Any) -> list[Any]:
    """The functions and classes in a registry, which decorators fill."""
    if type(value) is FunctionType:
        value = getattr(value, "registry", None)  # By `functools.singledispatch`.
    items = list(value.values()) if type(value) in (dict, MappingProxyType) else value if type(value) is list else []
    return [item for item in items if issubclass(type(item), FunctionType | type) and item.__module__]


def _lists_subclasses(writers: list[ast.stmt], path: tuple[str, ...]) -> bool:
    """True if a class is a registry of its subclasses. Others don't count, since members may import different ones."""
    names = {
        getattr(node, "attr", None) or getattr(node, "name", None) for writer in writers for node in ast.walk(writer)
    }
    return not {"__subclasses__", "__init_subclass__"}.isdisjoint({*names, *path})


def _subclasses(value: Any) -> list[type]:
    direct: list[type] = type.__subclasses__(value) if issubclass(type(value), type) else []
    return direct + [indirect for subclass in direct for indirect in _subclasses(subclass)]


def path_of(node: ast.AST) -> tuple[str, ...]:
    """The names in `a.b.c`; none for another expression."""
    if isinstance(node, ast.Attribute) and (owner := path_of(node.value)):
        return (*owner, node.attr)
    return (node.id,) if isinstance(node, ast.Name) else ()


def locals_of(function: ast.AST) -> set[str]:
    names, shared = set(), set()
    pending = list(ast.iter_child_nodes(function))
    while pending:
        match node := pending.pop():
            case ast.Name(name, ast.Store()) | ast.arg(name):
                names.add(name)
            case ast.Global(declared):
                shared.update(declared)
        if not isinstance(node, (*_DEFINITIONS, ast.Lambda, ast.comprehension)):
            pending += ast.iter_child_nodes(node)
    return names - shared


def written_by(node: ast.AST, is_top: bool = True) -> Iterator[str]:
    """The globals that a statement may set or change. Calls such as `FEES.update(…)` count only at the top level."""
    match node:
        case ast.Name(ctx=ast.Store()) | ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
            yield from root_of(node)
        case ast.Expr(ast.Call(function)) if is_top:
            yield from root_of(function)
        case ast.alias(name, alias) if is_top:
            yield alias or name.partition(".")[0]
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            if is_top:
                yield node.name
            yield from {name for statement in node.body for name in written_by(statement, False)} - locals_of(node)
        case _ if not isinstance(node, ast.comprehension):
            for child in ast.iter_child_nodes(node):
                yield from written_by(child, is_top)


def root_of(node: ast.AST) -> tuple[str, ...]:
    return root_of(node.value) if isinstance(node, ast.Attribute | ast.Subscript) else path_of(node)


def read_by(node: ast.AST, namespace: dict[str, Any]) -> Iterator[tuple[str, ...]]:
    """The globals that a statement names, with their attributes."""
    if path := path_of(node):
        if path[0] != "print" and not (isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)):
            yield path
    elif not _is_plain_log_call(node, namespace):
        own = locals_of(node) if isinstance(node, FUNCTIONS) else ()
        for child in (*ast.iter_child_nodes(node), *_quoted_types(node)):
            yield from [
                path for path in read_by(child, namespace) if path[0] not in own or not isinstance(child, ast.stmt)
            ]


def _quoted_types(node: ast.AST) -> Iterator[ast.AST]:
    annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
    for part in ast.walk(annotation) if annotation else ():
        if isinstance(part, ast.Constant) and isinstance(part.value, str):
            with suppress(SyntaxError, ValueError):
                yield ast.parse(part.value, mode="eval")


def _is_plain_log_call(node: ast.AST, namespace: dict[str, Any]) -> bool:
    """Its arguments can't reach the object, and may come from a file that each member has for itself."""
    if not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and (path := path_of(node.value.func))):
        return False
    owner = namespace.get(path[0])
    is_log = path == ("print",) or owner is logging or issubclass(type(owner), logging.Logger)
    return is_log and sum(isinstance(child, ast.Call | ast.NamedExpr) for child in ast.walk(node)) == 1


def imported_by(statement: ast.stmt, namespace: dict[str, Any], path: tuple[str, ...]) -> Iterator[Reference]:
    """The origins of a name, if this statement imports it."""
    for node in ast.walk(statement):
        for alias in node.names if isinstance(node, ast.Import | ast.ImportFrom) else ():
            if (alias.asname or alias.name.partition(".")[0]) not in (path[0], "*"):
                continue
            if isinstance(node, ast.ImportFrom):
                with suppress(ImportError):
                    module = resolve_name("." * node.level + (node.module or ""), namespace.get("__package__"))
                    yield module, path[0] if alias.name == "*" else alias.name, *path[1:]
            else:
                yield alias.name if alias.asname else path[0], *path[1:]
