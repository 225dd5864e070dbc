"""Reads the memory use of a process."""

from pathlib import Path


def memory_bytes(*fields: str, pid: int | str = "self") -> int:
    """Returns the sum of these fields of /proc/PID/status, such as VmRSS or its peak VmHWM."""
    status = Path(f"/proc/{pid}/status").read_text()
    return 1024 * sum(int(status.split(f"\n{field}:")[1].split()[0]) for field in fields)
