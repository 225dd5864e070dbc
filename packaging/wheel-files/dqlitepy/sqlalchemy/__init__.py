"""Belongs to the wheel libdqlitepy. Python prefers this folder to the sqlalchemy.py beside it, which it loads and corrects."""

from libdqlitepy_corrections import load
from libdqlitepy_corrections.dialect import correct

load(__name__, correct)
