"""A search for one fault of mypyc in the C code that it has generated: the release of a pointer that was never set.

Such a release crashes the process only if the stack holds a bad value, so tests rarely meet it. (docs/decisions/0013)
"""

import re
from dataclasses import dataclass, field

FUNCTION = re.compile(r"^\w[^\n;]*?(CPyDef_\w+)\(.*\{\n((?:(?!\}).*\n)*)", re.MULTILINE)
DECLARATION = re.compile(r"^    (?!return)\w+ \*?(cpy_r_\w+);", re.MULTILINE)  # Without a first value.
LABEL = re.compile(r"^(CPyL\d+):", re.MULTILINE)
JUMP = re.compile(r"goto (CPyL\d+)")
EXIT = re.compile(r"^    (?:goto|return|CPy_Unreachable)|goto CPyL\d+;\n    \} else\n +goto", re.MULTILINE)
VARIABLE = re.compile(r"(cpy_r_\w+)((?:\.f\d+)* = )?")


@dataclass
class Block:
    """The code between two labels."""

    released: set = field(default_factory=set)  # The variables that it releases before it has set them.
    jumps: list = field(default_factory=list)  # Each next label, with the variables that are set on the way to it.


def parse_block(code, next_label):
    block = Block()
    assigned = set()
    for place, part in enumerate(JUMP.split(code)):
        if place % 2:
            block.jumps.append((part, set(assigned)))
            continue
        for use in VARIABLE.finditer(part):
            name, is_assigned = use.groups()
            if is_assigned or part.endswith("&", 0, use.start()):
                assigned.add(name)
            elif name not in assigned and part.endswith(("DECREF(", "DecRef(", "DECREF_NO_IMM("), 0, use.start()):
                block.released.add(name)
    if next_label and not EXIT.search(code):
        block.jumps.append((next_label, assigned))
    return block


def unset_releases(body):
    """The variables that some path through a function releases before it has set them."""
    parts = ["start", *LABEL.split(body)]
    labels = parts[::2]
    blocks = dict(zip(labels, map(parse_block, parts[1::2], [*labels[1:], None]), strict=True))
    released = set().union(*(block.released for block in blocks.values()))
    unset = {label: set() for label in labels}  # At the start of each block.
    unset["start"] = released.intersection(DECLARATION.findall(body))
    changed = ["start"]
    while changed:
        label = changed.pop()
        for target, assigned in blocks[label].jumps:
            if new := unset[label] - assigned - unset[target]:
                unset[target] |= new
                changed.append(target)
    return {name for label in labels for name in blocks[label].released & unset[label]}


def faulty_functions(files):
    """The names of the functions with this fault."""
    functions = [each for path in files for each in FUNCTION.findall(path.read_text())]
    assert functions, "there is no generated code: run `make compiled`"
    return sorted(name for name, body in functions if unset_releases(body))
