"""A stand-in for the scheduler, the kubelet, DNS and Services. It needs its own network and mount namespaces.

A pod is a process with its own address, user and read-only root. Its image is this machine's programs, with the sources
of its tag. The name of a Service resolves to its ready pods. Liveness probes and resources are ignored.
"""

import os
import shlex
import subprocess
import sys
import threading
import time
from base64 import b64decode
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count

from tests.deploy.shipped import ROOT, config_map_variables, image_command, image_variables, with_config_maps

NETWORK = "198.51.100"  # Reserved for documentation.
OBJECTS = "/api/v1/namespaces/data"
RESTART_DELAY = 10  # Seconds, as the kubelet's first back-off.
PROGRAMS = "/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc", "/dev", "/proc", sys.base_prefix, sys.prefix, ROOT


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


class Pod:
    """The only container of a pod."""

    def __init__(self, described, number, directory, mounts, sources):
        self.name, self.spec = described["metadata"]["name"], described["spec"]
        self.labels = described["metadata"].get("labels", {})
        [self.container] = self.spec["containers"]
        self.address, self.is_ready, self.reported = f"{NETWORK}.{number}", False, None
        self._network, self._directory = f"pod{number}", directory
        self._source = sources[self.container["image"].rpartition(":")[2]]
        self._mounts = mounts | {each: each for each in (*PROGRAMS, self._source) if os.path.exists(each)}
        self._process, self._start_at, self._kill_at = None, 0, None
        self._failed_probes = 0
        self._variables = {}
        for each in self.container.get("env", ()):
            if "value" in each:
                self._variables[each["name"]] = self._expanded(each["value"])
            elif each.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath") == "metadata.uid":
                self._variables[each["name"]] = described["metadata"]["uid"]
        shell(f"""
            ip netns add {self._network}
            ip link add name {self._network} master pods up type veth peer name eth0 netns {self._network}
            ip -n {self._network} address add {self.address}/24 dev eth0
            ip -n {self._network} link set eth0 up
            ip -n {self._network} link set lo up""")

    def _expanded(self, text):
        return text.replace("$(POD_NAME)", self.name)

    def launch(self, words, **options):
        """Start a command in this pod."""
        root, user = self._directory / "root", self.spec["securityContext"]["runAsUser"]
        steps = [["mount", "-t", "tmpfs", "none", root]]
        for target, source in self._mounts.items():
            steps += [["mkdir", "-p", f"{root}{target}"], ["mount", "--rbind", source, f"{root}{target}"]]
        steps += [["mount", "-o", "remount,ro", root]]
        steps += [["exec", "chroot", f"--userspec={user}:{user}", root, *map(self._expanded, words)]]
        script = "\n".join(shlex.join(map(str, each)) for each in steps)
        paths = {"PATH": f"{sys.prefix}/bin:{os.environ['PATH']}", "PYTHONPATH": str(self._source)}
        command = "nsenter", f"--net=/run/netns/{self._network}", "unshare", "--mount", "sh", "-ec", script
        return subprocess.Popen(command, env=image_variables() | paths | self._variables, **options)

    def run(self, find_config_map):
        """Start the container if it is due, and probe it. Returns the pod's phase."""
        if self._process is not None and self._process.poll() is not None:
            if self.spec["restartPolicy"] == "Never":
                self.is_ready = False
                return "Failed" if self._process.returncode else "Succeeded"
            self._process, self._start_at = None, time.monotonic() + RESTART_DELAY
        if self._process is None and time.monotonic() >= self._start_at:
            self._variables |= config_map_variables(self.container, find_config_map)
            words = self.container.get("command", image_command()[:1]) + with_config_maps(
                self.container, find_config_map
            )
            with (self._directory / f"{self.name}.log").open("ab") as log:
                self._process = self.launch(words, stdout=log, stderr=log)
        if self._process is None:
            self.is_ready = False
        elif self._probe():
            self.is_ready, self._failed_probes = True, 0
        else:
            # One failure must not count: while a stopping leader hands over, all members fail for some milliseconds.
            self._failed_probes += 1
            self.is_ready &= self._failed_probes < self.container["readinessProbe"]["failureThreshold"]
        return "Running"

    def _probe(self):
        if "readinessProbe" not in self.container:
            return True
        probe = self.container["readinessProbe"]
        [port] = [each["containerPort"] for each in self.container["ports"] if each["name"] == probe["httpGet"]["port"]]
        connection = HTTPConnection(self.address, port, timeout=probe["timeoutSeconds"])
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        return False

    def stop(self):
        """Take the next step of the termination. True once the pod is gone."""
        self.is_ready = False
        if self._process is None or self._process.poll() is not None:
            shell(f"ip netns delete {self._network}")
            return True
        if self._kill_at is None:
            self._kill_at = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            self._process.terminate()
        elif time.monotonic() > self._kill_at:
            self._process.kill()
        return False


class Kubelet(threading.Thread):
    """Runs the pods of the namespace `data`. `sources`: the folder with the package, for each tag of the image."""

    def __init__(self, server, directory, sources):
        super().__init__(daemon=True)
        self.pods = {}  # By their uids.
        self._closed = threading.Event()
        self._url, self._session = server.url + OBJECTS, server.session()
        self._directory, self._sources, self._numbers = directory, sources, count(2)
        (directory / "root").mkdir()
        (directory / "hosts").write_text("127.0.0.1 localhost\n")
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        shell(f"""
            cd {shlex.quote(str(directory))}
            mount --bind hosts /etc/hosts
            mount --bind nsswitch.conf /etc/nsswitch.conf
            mount -t tmpfs none /run
            ip link add name pods up type bridge
            ip address add {NETWORK}.1/24 dev pods
            ip link set pods address 02:00:00:00:00:01""")

    def named(self, name):
        return next((each for each in [*self.pods.values()] if each.name == name), None)

    def run(self):
        while not self._closed.wait(1):
            listed = {each["metadata"]["uid"]: each for each in self._get("pods")["items"]}
            for uid in self.pods.keys() - listed.keys():
                if self.pods[uid].stop():
                    del self.pods[uid]
            for uid, each in listed.items():
                self._follow(uid, each)
            self._publish_names()

    def close(self):
        self._closed.set()
        self.join()

    def _get(self, path):
        return self._session.get(f"{self._url}/{path}").json()

    def _config_map(self, name):
        return self._get(f"configmaps/{name}")

    def _follow(self, uid, described):
        name, pod = described["metadata"]["name"], self.pods.get(uid)
        url = f"{self._url}/pods/{name}"
        if "deletionTimestamp" in described["metadata"]:
            if pod is None or pod.stop():
                self.pods.pop(uid, None)
                self._session.delete(url, json={"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif pod is None:
            if (mounts := self._mounts(uid, described["spec"])) is not None:
                self._session.post(f"{url}/binding", json={"metadata": {"name": name}, "target": {"name": "machine"}})
                self.pods[uid] = Pod(described, next(self._numbers), self._directory, mounts, self._sources)
        elif (state := (pod.run(self._config_map), pod.is_ready)) != pod.reported:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(pod.is_ready), "lastTransitionTime": now}
            status = {"status": {"phase": state[0], "podIP": pod.address, "conditions": [ready]}}
            if self._session.patch(
                f"{url}/status", json=status, headers={"Content-Type": "application/merge-patch+json"}
            ).ok:
                pod.reported = state

    def _mounts(self, uid, spec):
        """The folder for each mounted path. None: a claim or a secret is missing."""
        folders = {}
        for volume in spec["volumes"]:
            folder, files = self._directory / "volumes" / f"{uid}-{volume['name']}", {}
            if "persistentVolumeClaim" in volume:
                claim = self._get(f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")["metadata"]
                if "uid" not in claim or "deletionTimestamp" in claim:
                    return None
                folder = folder.with_name(f"{claim['name']}-{claim['uid']}")
            elif "secret" in volume:
                files = self._get(f"secrets/{volume['secret']['secretName']}").get("data", {})
                if not files and not volume["secret"].get("optional"):
                    return None
            folder.mkdir(parents=True, exist_ok=True)
            for name, text in files.items():
                (folder / name).write_bytes(b64decode(text))
            os.chown(folder, 0, spec["securityContext"]["fsGroup"])
            folder.chmod(0o755 if files else 0o2775)
            folders[volume["name"]] = folder
        return {each["mountPath"]: folders[each["name"]] for each in spec["containers"][0]["volumeMounts"]}

    def _publish_names(self):
        lines = ["127.0.0.1 localhost"]
        for service in self._get("services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for pod in self.pods.values():
                is_listed = pod.is_ready or spec.get("publishNotReadyAddresses")
                if is_listed and spec["selector"].items() <= pod.labels.items():
                    host = f"{pod.name}.{name}" if pod.spec.get("subdomain") == name else name
                    lines.append(f"{pod.address} {host}.data.svc")
        with (self._directory / "hosts").open("r+") as file:  # Readers must never find it empty.
            file.write("\n".join([*lines, ""]).ljust(2048, "\n"))
