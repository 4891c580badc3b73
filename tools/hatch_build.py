"""Hooks of the build: one chooses the dependencies, and one compiles the hot modules. (docs/decisions/0013)"""

from __future__ import annotations

import gc
import os
import shutil
import subprocess
import sysconfig
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

NOT_NEEDED = ("checkers", "client", "embed", "oracles", "workloads")
"""Packages that no compiled module uses. Without them, mypyc reads the types in two thirds of the time."""

FLAGS = ("-w", "-Wno-misleading-indentation", "-fno-stack-protector", "-fvisibility=hidden", "-fno-plt")
"""Options for the C compiler. Generated code needs no warnings, and no checks for writes beyond an array.

`-w` only hides warnings. For the one about indentation, gcc would still search the long files for each line.

No other library calls the functions of the generated code. Hiding them makes compiling take a tenth less time.
"""

GCC_FLAGS = ("-fcrossjumping",)
"""Options that only gcc knows. Merging equal code for errors makes the library 8 % smaller, which saves memory."""


class Dependencies(MetadataHookInterface):
    """rocksdict has no package for free-threaded Pythons, which run all but the server."""

    def update(self, metadata: dict[str, Any]) -> None:
        is_free_threaded = sysconfig.get_config_var("Py_GIL_DISABLED")
        listed = self.config["dependencies"]
        metadata["dependencies"] = [each for each in listed if not (is_free_threaded and each.startswith("rocksdict"))]


class Compiled(BuildHookInterface):
    """`HATCH_BUILD_HOOK_ENABLE_CUSTOM=true pip wheel .` runs it, and plain builds don't."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile in a copy of the source: libraries beside the source itself would be what everybody imports."""
        from mypyc.build import mypycify
        from setuptools import setup
        from setuptools.command.build_ext import build_ext

        class SideBySide(build_ext):
            """Runs as many compilers as there are cores."""

            def build_extensions(self) -> None:
                alone = self.compiler.compile
                version = subprocess.check_output([*self.compiler.compiler_so, "--version"])
                flags = [*FLAGS, *(GCC_FLAGS if b"Free Software Foundation" in version else ())]
                library = self.extensions[0]  # All compiled modules. Each other library only loads one of them from it.
                self.compiler.include_dirs += library.include_dirs

                # All files use the same declarations. gcc reads a precompiled header much faster.
                header = str(next(Path("build").glob("__native_internal_*.h")))
                copy = shutil.copy(header, "build/header.c")
                as_header = [*flags, "-x", "c-header"]
                made = alone([copy], extra_preargs=as_header, extra_postargs=library.extra_compile_args)
                shutil.move(made[0], f"{header}.gch")

                def together(sources: Sequence[str], **options: Any) -> list[str]:
                    def compile_file(source: str) -> list[str]:
                        return alone([source], **options, extra_preargs=[*flags, "-include", header])

                    with ThreadPoolExecutor(os.cpu_count()) as pool:  # Large files first, so that no core waits long.
                        made = pool.map(compile_file, sorted(sources, key=os.path.getsize, reverse=True))
                        return [path for paths in made for path in paths]

                self.compiler.compile = together
                self.parallel = True  # Also build the small libraries in parallel.
                super().build_extensions()

        listed = Path(self.root, "tools", "compiled_modules.txt").read_text().splitlines()
        place = Path(self.root, "build", "mypyc")
        shutil.rmtree(place, ignore_errors=True)
        shutil.copytree(Path(self.root, "src"), place, ignore=shutil.ignore_patterns(*NOT_NEEDED))
        with chdir(place):
            modules = [
                "--config-file=",  # Without the strict checks of `make check`. Most libraries are missing here.
                "--ignore-missing-imports",
                "--follow-imports=silent",
                *(f"ostraka/{name}" for name in listed if not name.startswith("#")),
            ]
            # With -Og, compiling takes two thirds of the time of -O1, and the result needs 3 % more instructions.
            # -O2 takes 2.6 times as long as -Og, for 5 % fewer instructions.
            libraries = mypycify(modules, opt_level="g", debug_level="0", multi_file=True)
            gc.freeze()  # Otherwise, the garbage collection at the end of the process takes seconds.
            setup(
                name="ostraka",
                packages=[],
                ext_modules=libraries,
                cmdclass={"build_ext": SideBySide},
                script_args=["--quiet", "build_ext", "--inplace"],
            )
        found = {
            str(path): str(path.relative_to(place)) for path in (*place.glob("*.so"), *place.glob("ostraka/**/*.so"))
        }
        build_data["force_include"].update(found)
        build_data.update(pure_python=False, infer_tag=True)
