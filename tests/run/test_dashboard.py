"""The Grafana dashboard's queries and the status page, on two hosts under `run`."""

import json
import time

import pytest
from support import ROOT, free_address, wait_until
from support.metrics import samples

from .hosts import execute

PROMTOOL = ROOT / "build/promtool"
PANELS = json.loads((ROOT / "packaging/prometheus/dqlitepy-dashboard.json").read_text())["panels"]


def test_no_stat_panel_keeps_its_last_value_when_all_nodes_are_down():
    """Over a range of time, Grafana shows the last value that is not null."""
    targets = [it for panel in PANELS if panel["type"] == "stat" for it in panel["targets"]]
    assert targets and all(it.get("instant") and not it["range"] for it in targets)
    assert all(it["expr"].endswith(" or vector(0)") == it["expr"].startswith("sum(") for it in targets)


@pytest.mark.long
@pytest.mark.needs("curl", PROMTOOL)
def test_every_panel_has_data_and_the_page_shows_files_and_outages(hosts, tmp_path):
    cluster = hosts(2)
    pages = {host: free_address() for host in cluster.nodes}
    program = ("sh", "-c", 'cd "$0"; mkdir -p sub; printf 12345 | tee one > sub/two; exec sleep 3600')
    for host, page in pages.items():
        host.start("--one-instance", "--files=*", "--http", page, "--backup", tmp_path / "store", program=(*program, host.folder))

    def get(host, path):
        return execute("curl", "-s", "--noproxy", "*", f"{pages[host.ready()]}/{path}").stdout

    def shown(key):
        time.sleep(0.3)
        return (json.loads(get(cluster[1], "status.json"))["cluster"] or {}).get(key)

    wait_until(lambda: shown("files") == {"count": 2, "bytes": 10}, 30, lambda: shown("files"))

    def scrape():
        found = [(host, *it) for host in pages for it in samples(get(host, "metrics"))]
        return any("member_lag" in it[1] for it in found) and found

    series = [
        {"series": f'{name}{{job="j",instance="{host.number}",{labels}}}', "values": f"{value}x5"}
        for host, name, labels, value in wait_until(scrape)
    ]
    queries = [it["expr"].replace("$job", "j").replace("$__rate_interval", "4m") for panel in PANELS for it in panel["targets"]]
    queries += [it.removesuffix(" or vector(0)") for it in queries]
    checks = [{"expr": f"group({it})", "eval_time": "5m", "exp_samples": [{"labels": "{}", "value": 1}]} for it in queries]
    (tmp_path / "test.yml").write_text(
        json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]})
    )
    execute(PROMTOOL, "test", "rules", tmp_path / "test.yml")

    cluster[2].kill()
    since = wait_until(lambda: shown("unreachable_since").get(cluster[2].address), 30)
    assert (tmp_path / "test.yml").stat().st_mtime - 60 < since / 1000 <= time.time()
