"""Runs the chart's stories with real Helm, kube-apiserver and kube-controller-manager:

    python -m tests.soak.chart [STORY…]

Each story has its own network, mount and process namespaces, so nothing leaves or outlasts it. This needs root, since
pods have other users. The files of a failed story stay.
"""

import compileall
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import yaml

from ostraka import __version__
from ostraka.harness.cluster import Cluster
from tests.backup.etcd_tools import ETCD
from tests.deploy.shipped import ROOT, procedure
from tests.releases import check_out
from tests.soak.chart.kubelet import Kubelet, shell
from tests.soak.chart.stories import RELEASES, STORIES
from tests.soak.kubernetes import PREFIX, ApiServer

PACKAGES = "kubernetes-server", "kubernetes-client", "kubernetes-helm"
CONTROLLERS = "statefulset,job,garbagecollector,serviceaccount,pvc-protection"
ISOLATED = "unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"
STORY_TIMEOUT = 1200  # Seconds.


class Kubernetes:
    """The commands of an operator, in the working directory."""

    def __init__(self, server, kubelet):
        self.kubelet, self.until = kubelet, server.until

    def run(self, command, fails=""):
        """Returns the output. `fails`: a part of the expected error."""
        print(f"$ {command}")
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        deleted = [*map(self.kubelet.named, re.findall(r"pod/(\S+)", command))] if "kubectl delete" in command else []
        match shlex.split(command):
            case ["kubectl", "exec", "--namespace", "data", pod, "--", *words]:
                process = self.kubelet.named(pod).launch(words, **options)
            case words:
                process = subprocess.Popen(words, **options)
        output = process.communicate()[0]
        assert bool(process.returncode) == bool(fails) and fails in output, output
        # kubectl's own wait can miss a deletion, since a new object of the same name follows at once.
        self.until(lambda: all(self.kubelet.named(each.name) is not each for each in deleted), "the pods are gone")
        return output

    def follow(self, title, helm=()):
        """Run a procedure of the manual. `helm`: further arguments for that program."""
        assert procedure(title)
        return "".join(self.run(shlex.join([*words, *helm * (words[0] == "helm")])) for words in procedure(title))

    def ostraka(self, words):
        return self.run(f"kubectl exec --namespace data db-0 -- ostraka {words} --timeout 60")

    def upgrade(self, settings, fails=""):
        self.run(f"helm upgrade db deploy/helm/ostraka --namespace data --reuse-values --wait --set {settings}", fails)

    def render(self, settings, chart="deploy/helm/ostraka"):
        text = self.run(f"helm template db {chart} --namespace data -f cluster/values.yaml --set {settings}")
        return [each for each in yaml.safe_load_all(text) if each]

    def apply(self, objects):
        Path("objects.yaml").write_text(yaml.safe_dump_all(objects))
        self.run("kubectl apply --namespace data -f objects.yaml")

    def sync(self, objects):
        """Apply in the order of Argo CD: each sync, even the first, begins with Helm's pre-upgrade hooks."""
        hooks = [each for each in objects if "helm.sh/hook" in each["metadata"].get("annotations", {})]
        for each in hooks:
            assert "pre-upgrade" in each["metadata"]["annotations"]["helm.sh/hook"]
            self.apply([each])
            self.await_jobs()
            self.run("kubectl delete --namespace data -f objects.yaml")
        self.apply([each for each in objects if each not in hooks])

    def await_jobs(self):
        self.run("kubectl wait --namespace data --for=condition=complete --timeout=3m job --all")

    def create(self, kind, name, **fields):
        described = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        Path("object.json").write_text(json.dumps(described))
        self.run("kubectl create --namespace data -f object.json")

    def lose(self, *numbers):
        objects = [f"{kind}db-{number}" for kind in ("pvc/data-", "pod/") for number in numbers]
        self.run(f"kubectl delete --namespace data --wait=false {' '.join(objects)}")

    def await_ready(self, size):
        names = [f"db-{number}" for number in range(size)]
        self.until(lambda: all(pod and pod.is_ready for pod in map(self.kubelet.named, names)), "all pods are ready")


def configure_tools(server, directory):
    """Let Helm and kubectl know only this server, and keep their files in the directory."""
    with server.session() as session:
        cluster = {"server": server.url, "certificate-authority": session.verify}
        user = {"client-certificate": session.cert[0], "client-key": session.cert[1]}
    parts = {"cluster": cluster, "user": user, "context": {"cluster": "own", "user": "own"}}
    content = {f"{kind}s": [{"name": "own", kind: part}] for kind, part in parts.items()}
    (directory / "kubeconfig").write_text(json.dumps(content | {"current-context": "own"}))
    path = f"{PREFIX}/bin:{sys.prefix}/bin:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(KUBECONFIG=str(directory / "kubeconfig"), HOME=str(directory), PATH=path)


def run_story(name, directory):
    """Run as the first process of new namespaces, whose end stops all others."""
    shell("ip link set lo up")
    sources = dict.fromkeys((__version__, "next"), ROOT / "src")
    if name in RELEASES:
        commit, tag = RELEASES[name]
        (directory / "release").mkdir()
        check_out(commit, directory / "release", "src", "deploy")
        sources[tag] = directory / "release/src"
    for each in sources.values():  # Pods can't write there.
        compileall.compile_dir(each, quiet=1)
    os.chdir(directory)
    shutil.copytree(ROOT / "deploy", "deploy")
    Path("pods").mkdir()
    store = Cluster(directory / "store", 1, command=ETCD)
    store.start()
    with ApiServer(directory / "api", [f"http://{store.endpoints[0]}"]) as server, open("controllers.log", "w") as log:
        configure_tools(server, directory)
        flags = "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false", f"--controllers={CONTROLLERS}"
        subprocess.Popen(["kube-controller-manager", *flags], stdout=log, stderr=log)
        cluster = Kubernetes(server, Kubelet(server, directory / "pods", sources))
        cluster.create("Namespace", "data")
        cluster.kubelet.start()
        with closing(cluster.kubelet):
            STORIES[name](cluster)


def main(names):
    if unknown := {*names} - {*STORIES}:
        sys.exit(f"there is no story {', '.join(unknown)}: choose from {', '.join(STORIES)}")
    if os.geteuid():
        sys.exit("this test needs root")
    if not (PREFIX / "bin/helm").exists():
        installer = "micromamba", "create", "-y", "-q", "-p", PREFIX, "--override-channels", "-c", "conda-forge"
        subprocess.run([*installer, *PACKAGES], check=True)
    for name in names or STORIES:
        directory = tempfile.mkdtemp(prefix="ostraka-chart-")
        print(f"{name}, in {directory}", flush=True)
        command = sys.executable, "-u", "-m", "tests.soak.chart", "--isolated", name, directory
        subprocess.run([*ISOLATED, *command], check=True, timeout=STORY_TIMEOUT)
        shutil.rmtree(directory)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--isolated"] and os.getpid() == 1:
        run_story(sys.argv[2], Path(sys.argv[3]))
    else:
        main(sys.argv[1:])
