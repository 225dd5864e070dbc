"""The alert rules in packaging/prometheus, evaluated by promtool."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from support import ROOT, free_address, wait_until
from support.harness import Cluster
from support.program import Server, run

RULES = ROOT / "packaging/prometheus/dqlitepy-alerts.yml"
PROMTOOL = shutil.which("promtool") or shutil.which(ROOT / "build/promtool")
needs_promtool = pytest.mark.needs(PROMTOOL or "promtool")

DAY, MINUTES = 86400, 20
NODE = 'job="d",instance="a:9090",id="1",address="a:9001"'
PROCESS = 'job="d",instance="a:9090"'
MEMBER = f'{NODE},member_id="2",member_address="b:9001"'
# Only `run` has these. tests/run checks their names.
OF_RUN = {
    "program_active": (PROCESS, 1),
    "program_restarts_total": (PROCESS, 5),
    "files_failing": (PROCESS, 0),
    "files_unsafe": (PROCESS, 0),
}
# Only `serve --sql` has these. tests/hrana checks their names.
OF_SQL = {
    "http_sql_certificate_expiry_timestamp_seconds": (PROCESS, 15 * DAY),
    "http_sql_token_expiry_timestamp_seconds": (PROCESS, 8 * DAY),
    "http_sql_member_unreachable": (PROCESS, 0),
}
# The metrics of a healthy leader. A value is a constant, or a series in promtool's notation with one sample a minute.
HEALTHY: dict[str, tuple[str, Any]] = {
    "node_up": (NODE, 1),
    "node_leads": (NODE, 1),
    "node_members": (NODE, 2),
    "log_waiting_bytes": (PROCESS, 0),
    "node_role": (f'{NODE},role="voter"', 1),
    "node_leader": (f'{NODE},leader_id="1",leader_address="a:9001"', 1),
    "node_member_silence_seconds": (MEMBER, 1),
    "node_member_lag_entries": (MEMBER, 1000),
    "node_oldest_write_lock_seconds": (NODE, 59),
    "node_data_bytes": (NODE, 850),
    "node_storage": (f'{NODE},mode="file"', 0),
    "node_data_limit_bytes": (NODE, 1000),
    "node_memory_refusals_total": (NODE, 3),
    "node_disk": (f'{NODE},state="full"', 0),
    "node_disk_free_bytes": (NODE, 1000),
    "node_disk_size_bytes": (NODE, 10000),
    "node_snapshot_failures_total": (NODE, 3),
    "node_tls_certificate_expiry_timestamp_seconds": (NODE, 31 * DAY),
    "node_tls_client_certificate_expiry_timestamp_seconds": (NODE, 31 * DAY),
    "backup_age_seconds": (PROCESS, 10),
    "backup_last_success_timestamp_seconds": (PROCESS, 0),
    "backup_failures_total": (PROCESS, 3),
    "backup_store_conflict": (PROCESS, 0),
    "checksum_mismatches_total": (NODE, 0),
    "damaged_pages_total": (NODE, 0),
    **OF_RUN,
    **OF_SQL,
}
# Changes to those metrics, and the one alert that then fires at the end. None removes a metric.
CASES: list[tuple[dict[str, Any], str | None]] = [
    ({}, None),
    ({"node_leader": None}, "NoLeader"),
    ({"node_leader": "1x19 stale"}, None),
    ({"node_leader": None, "node_role": 0}, None),
    ({"node_up": 0, "node_role": None, "node_leader": None}, "NodeStopped"),
    ({"node_member_silence_seconds": "0+60x20", "node_member_lag_entries": 5000}, "CopyLost"),
    ({"node_member_silence_seconds": None}, "OneCopy"),
    ({"node_member_silence_seconds": None, "node_members": 1}, None),
    ({"node_member_silence_seconds": None, "node_leads": 0}, None),
    ({"log_waiting_bytes": 100}, "LogBlocked"),
    ({"node_member_lag_entries": 1001}, "MemberLags"),
    ({"node_member_lag_entries": "0x17 5000x2"}, None),
    ({"node_oldest_write_lock_seconds": 61}, "WritesBlocked"),
    ({"node_data_limit_bytes": 990}, "MemoryLow"),
    ({"node_data_limit_bytes": None}, None),
    ({"node_memory_refusals_total": "0x17 1x2"}, "MemoryExhausted"),
    ({"node_disk_free_bytes": 999}, "DiskLow"),
    ({"node_disk_free_bytes": 849, "node_disk_size_bytes": 2000}, "DiskLow"),
    ({"node_disk_free_bytes": 849, "node_disk_size_bytes": 2000, "node_storage": 1}, None),
    ({"node_disk_free_bytes": 999, "node_storage": 1}, "DiskLow"),
    ({"node_disk": 1}, "DiskFault"),
    ({"node_snapshot_failures_total": "0x17 1x2"}, "SnapshotsFail"),
    ({"node_tls_certificate_expiry_timestamp_seconds": 29 * DAY}, "CertificateExpiresSoon"),
    ({"node_tls_certificate_expiry_timestamp_seconds": 2 * DAY}, "CertificateExpires"),
    ({"node_tls_certificate_expiry_timestamp_seconds": 1}, "CertificateExpires"),
    ({"node_tls_client_certificate_expiry_timestamp_seconds": 29 * DAY}, "ClientCertificateExpires"),
    ({"http_sql_certificate_expiry_timestamp_seconds": 13 * DAY}, "SqlCertificateExpires"),
    ({"http_sql_token_expiry_timestamp_seconds": 6 * DAY}, "SqlTokenExpires"),
    ({"http_sql_member_unreachable": 1}, "SqlPortUnreachable"),
    ({"http_sql_member_unreachable": "0x19 1"}, None),
    ({"backup_age_seconds": 3601}, "BackupOld"),
    ({"backup_failures_total": "0+1x20"}, "BackupFails"),
    ({"backup_failures_total": "0x17 1x2"}, None),
    ({"backup_store_conflict": 1}, "BackupStoreConflict"),
    ({"checksum_mismatches_total": 1}, "ChecksumMismatch"),
    ({"damaged_pages_total": 1}, "DamagedPages"),
    ({"program_active": 0}, "ProgramDown"),
    ({"program_active": "1x19 0"}, None),
    ({"program_restarts_total": "0+1x20"}, "ProgramRestarts"),
    ({"files_failing": 1}, "FilesFail"),
    ({"files_unsafe": 2}, "FilesUnsafe"),
]


def promtool(*arguments: object, stdin: str = "") -> None:
    command = [str(PROMTOOL), *map(str, arguments)]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def group(changes: dict[str, Any], alert: str | None, minutes: int = MINUTES) -> dict[str, Any]:
    values = {name: changes.get(name, value) for name, (_, value) in HEALTHY.items()}
    series = [
        {"series": f"dqlitepy_{name}{{{HEALTHY[name][0]}}}", "values": value if isinstance(value, str) else f"{value}x{minutes}"}
        for name, value in values.items()
        if value is not None
    ]
    firing = [{"labels": f'{{alertname="Dqlitepy{alert}"}}', "value": 1}] if alert else []
    check = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": f"{minutes}m", "exp_samples": firing}
    return {"name": str(changes), "interval": "1m", "input_series": series, "promql_expr_test": [check]}


@needs_promtool
@pytest.mark.long
def test_each_fault_fires_its_alert_and_no_other(tmp_path: Path) -> None:
    groups = [group(*case) for case in CASES]
    # The file of a backup process that has ended keeps its age, and only its time stamp grows old.
    groups += [group({"backup_last_success_timestamp_seconds": 1}, "BackupOld", 70), group({}, None, 70)]
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": groups}))
    promtool("check", "rules", RULES)
    promtool("test", "rules", tmp_path / "tests.yml")


def test_each_alert_is_tested_and_documented() -> None:
    alerts = set(re.findall(r"alert: Dqlitepy(\w+)", RULES.read_text()))
    assert alerts == {alert for _, alert in CASES if alert}
    assert alerts == set(re.findall(r"`Dqlitepy(\w+)`", (ROOT / "docs/operating/metrics.md").read_text()))


@needs_promtool
def test_a_real_leader_has_the_metrics_of_the_rules(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, node=Server) as cluster:
        certs, pages = tmp_path / "certs", [free_address() for _ in cluster.nodes]
        assert (
            run("certs", certs, "--reader=r", *dict.fromkeys(it.address.partition(":")[0] for it in cluster.nodes)).returncode
            == 0
        )
        for server, page in zip(cluster.nodes, pages, strict=True):
            shutil.copytree(certs / server.address.partition(":")[0], server.dir, dirs_exist_ok=True)
            server.serve(None, "--http", page, "--memory-limit-mb", "512", "--backup", str(tmp_path / "store"))
        for server in cluster.nodes:
            server.wait_for_log(" serves ")
        run("status", cluster.list, f"--cert={certs}/r/cluster.crt", f"--key={certs}/r/cluster.key")
        used = set(re.findall(r"\bdqlitepy_\w+", RULES.read_text()))
        assert used == {f"dqlitepy_{name}" for name in HEALTHY}
        used -= {f"dqlitepy_{name}" for name in OF_RUN | OF_SQL}
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def complete() -> str | None:
            texts = (direct.open(f"http://{page}/metrics", timeout=60).read().decode() for page in pages)
            return next((text for text in texts if used <= set(re.findall(r"^\w+", text, re.MULTILINE))), None)

        promtool("check", "metrics", stdin=re.sub(r".*local_age_milliseconds.*\n", "", wait_until(complete, 60)))

        cluster.settle()
        assert cluster[2].stop() == 0
        text = direct.open(f"http://{pages[0]}/metrics", timeout=60).read().decode()
        samples = re.findall(r"^(dqlitepy_node_(?:lead|member|role)\S+) (\S+)$", text, re.MULTILINE)
        real = group({}, "OneCopy") | {"input_series": [{"series": it, "values": f"{value}x{MINUTES}"} for it, value in samples]}
        (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [real]}))
        promtool("test", "rules", tmp_path / "tests.yml")
