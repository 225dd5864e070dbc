"""Reads metrics in Prometheus' text format."""

import re


def scrape(address: str) -> str:
    """Returns the metrics of the program whose `--http` is this address."""
    # This import takes megabytes, which would count in the benchmarks of memory.
    from urllib.request import ProxyHandler, build_opener

    with build_opener(ProxyHandler({})).open(f"http://{address}/metrics", timeout=60) as answer:
        text: str = answer.read().decode()
    return text


def samples(text: str) -> list[tuple[str, str, str]]:
    """Returns the name, the labels and the value of each sample, as they are written."""
    return re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", text, re.MULTILINE)


def metric_values(text: str, name: str, /, **labels: str) -> list[float]:
    """Returns the values of dqlitepy_NAME that have at least these labels."""
    wanted = [f',{label}="{value}"' for label, value in labels.items()]
    return [
        float(value)
        for found, written, value in samples(text)
        if found == f"dqlitepy_{name}" and all(label in f",{written}" for label in wanted)
    ]


def metric_value(text: str, name: str, /, **labels: str) -> float:
    """Returns the value of the only such sample."""
    values = metric_values(text, name, **labels)
    assert len(values) == 1, f"dqlitepy_{name} {labels} has the values {values}"
    return values[0]
