"""Belongs to the wheel libdqlitepy. Python prefers this folder to the dbapi.py beside it, which it loads and corrects."""

from libdqlitepy_corrections import load
from libdqlitepy_corrections.dbapi import correct

load(__name__, correct)
