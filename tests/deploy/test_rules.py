"""The Prometheus rules in deploy/, evaluated by promtool."""

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from ostraka.api.finding_kinds import FindingKind, Severity

pytestmark = [pytest.mark.slow, pytest.mark.real("promtool")]


RULES = Path(__file__).parents[2] / "deploy" / "prometheus" / "rules.yaml"
ALERTS = {
    "backup_failed": "BackupFails",
    "backup_overdue": "BackupOverdue",
    "restore": "RestoreIncomplete",
    "certificate": "CertificateEnds",
    "space": "SpaceLow",
    "full_disk": "DiskFull",
    "mirror": "MirrorLags",
    "restarts": "Restarts",
}
ALWAYS, NEVER, LATELY = "1x70", "0x70", "0x68 1 1"  # A value for each minute.
RUNNING = {'up{job="other"}': ALWAYS, 'ostraka_version{job="other"}': ALWAYS}


def case(series, *alerts, beside=RUNNING):
    """After 70 minutes with these series, each of these alerts fires once, and no other."""
    samples = [{"labels": f'{{alertname="Ostraka{each}"}}', "value": 1} for each in alerts]
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in (series | beside).items()],
        "promql_expr_test": [{"expr": firing, "eval_time": "70m", "exp_samples": samples}],
    }


def findings(kind, level, *nodes):
    return {f'ostraka_findings{{instance="{n}",kind="{kind}",level="{level}"}}': each for n, each in enumerate(nodes)}


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
def test_each_finding_fires_one_alert(tmp_path):
    kinds = {kind.value: kind.severity for kind in FindingKind}
    assert ALERTS.keys() <= kinds.keys()
    alerts = {kind: [] if kinds[kind] is Severity.ADVICE else [ALERTS.get(kind, "Warning")] for kind in kinds}
    tests = [case(findings(kind, "warning", ALWAYS, ALWAYS, NEVER), *alerts[kind]) for kind in kinds]
    lasting = kinds.keys() - {"restarts"}  # Their alerts wait for some minutes.
    tests += [
        case({name: each for kind in lasting for name, each in findings(kind, "warning", NEVER, LATELY).items()}),
        case(findings("restarts", "warning", "0x60 1 0 stale 1 0 0 1 stale 0 0"), "Restarts"),
        case(findings("restarts", "warning", "1x50 0x19")),
        case(findings("leader", "outage", LATELY, LATELY, NEVER), "Outage"),
        case(findings("leader", "outage", ALWAYS, NEVER, NEVER), "Warning"),
        case({'up{job="db"}': "1 0x69", 'ostraka_version{job="db"}': "1", 'up{job="web"}': NEVER}, "Unreachable"),
        case({'up{job="db"}': "1 stale", 'ostraka_version{job="db"}': "1 stale"}, "Unreachable"),
        case({'up{job="db",instance="a"}': "1 stale", 'up{job="db"}': ALWAYS, 'ostraka_version{job="db"}': ALWAYS}),
        case({'up{job="web"}': ALWAYS}, "Unreachable", beside={}),
    ]
    shutil.copy(RULES, tmp_path)
    (tmp_path / "tests.yaml").write_text(yaml.safe_dump({"rule_files": [RULES.name], "tests": tests}))
    subprocess.run(["promtool", "test", "rules", "tests.yaml"], cwd=tmp_path, check=True)
