"""The leases of both drivers (docs/using/leases.md)."""
