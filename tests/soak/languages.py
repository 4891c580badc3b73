"""Runs the pages on other languages, and their examples, against a cluster of `ostraka init`: `make test-programs`.

The examples are built in build/languages. Only the tests named `builds` need the network.
"""

import os
import platform
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing
from pathlib import Path

import pytest

from tests.process.security.secured import Nodes, init, port_pair, run, url_of

pytestmark = pytest.mark.timeout(1200)

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples/clients"
BUILD = ROOT / "build/languages"
TOOLS = BUILD / "bin"
PAGES = "".join((ROOT / page).read_text() for page in ("docs/use/languages.md", "docs/reference/other-clients.md"))
MAVEN = "mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.8.1"


def blocks(language):
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", PAGES)


GENERATE_GO, GENERATE_JAVA = blocks("sh")


def shell(folder, script):
    """Run a script in a folder of the build, and return its output."""
    variables = os.environ | {
        "PATH": f"{TOOLS}:{os.environ['PATH']}",
        "GOBIN": str(TOOLS),
        "PROTOCOLS": str(ROOT / "src/ostraka/api/protocols"),
    }
    command = ["sh", "-ec", script]
    done = subprocess.run(command, check=False, cwd=BUILD / folder, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def copy_example(name):
    shutil.rmtree(BUILD / name, ignore_errors=True)
    shutil.copytree(EXAMPLES / name, BUILD / name)


def install_from_maven(group, name, version):
    system = platform.system().lower().replace("darwin", "osx")
    machine = "x86_64" if platform.machine() == "x86_64" else "aarch_64"
    program = TOOLS / f"{name}-{version}-{system}-{machine}.exe"
    if not program.exists():
        shell(".", f"{MAVEN}:copy -Dartifact={group}:{name}:{version}:exe:{system}-{machine} -DoutputDirectory=bin")
    program.chmod(0o755)
    shutil.copy(program, TOOLS / name)


@pytest.fixture(scope="module")
def protoc():
    TOOLS.mkdir(parents=True, exist_ok=True)
    install_from_maven("com.google.protobuf", "protoc", "3.25.8")


@pytest.fixture(scope="module")
def arguments(tmp_path_factory):
    """The examples' arguments, for a member that is prepared with the page's commands."""
    place = tmp_path_factory.mktemp("languages")
    add_user, *others = re.findall(r"(?m)^    ostraka (.*)", PAGES)
    with closing(Nodes(saves_backups=False)) as nodes:
        with chdir(place):
            init(f"127.0.0.1:{port_pair()}")
            nodes.start("cluster/n1")
            init(add_user.removeprefix("init "))
            for command in others:
                assert run(command) == 0
        yield f"{url_of(place / 'cluster/n1')} {place}/cluster/shop"


@pytest.mark.parametrize("file", ["go/main.go", "java/Connect.java", "node/connect.js"])
def test_the_page_quotes_the_example(file):
    quoted = blocks(file.rpartition(".")[2])[0]
    assert " ".join(quoted.split()) in " ".join((EXAMPLES / file).read_text().split())


def test_go_builds(protoc):
    copy_example("go")
    shell("go", "go install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.11")
    shell("go", "go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2")
    shell("go", GENERATE_GO)
    shell("go", "go mod tidy; go build")


def test_java_builds(protoc):
    copy_example("java")
    install_from_maven("io.grpc", "protoc-gen-grpc-java", "1.76.0")
    shell("java", f"{MAVEN}:copy-dependencies -DoutputDirectory=lib")
    shell("java", GENERATE_JAVA)
    shell("java", "javac -cp 'lib/*' -d classes $(find generated -name '*.java')")
    shell("java", "javac -cp 'lib/*' -d classes -Xlint:all,-classfile,-path -Werror Connect.java")


def test_node_builds():
    copy_example("node")
    shell("node", "npm install --ignore-scripts --no-audit --no-fund")


def test_go_runs(arguments):
    assert [shell("go", f"./shop {arguments}")] == blocks("text")
    with ThreadPoolExecutor(4) as pool:
        outputs = list(pool.map(shell, ["go"] * 4, [f"./shop {arguments}"] * 4))
    assert sorted(re.findall(r"order (\d+)", "".join(outputs))) == ["2", "3", "4", "5"]
    assert "visits 5" in "".join(outputs)


def test_java_runs(arguments):
    """The generated classes come first, so they would hide those of jetcd with the same names."""
    assert shell("java", f"java -cp 'classes:lib/*' Connect {arguments}") == "hello from Java\n"


def test_node_runs(arguments):
    assert shell("node", f"node connect.js {arguments}") == "hello from Node\n"
