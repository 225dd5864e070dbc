"""The generated header, and the marks around its declarations."""

from support import ROOT

HEADER = ROOT / "include/dqlitepy.h"
BEGIN, END = "/* dqlitepy:cdef:begin */", "/* dqlitepy:cdef:end */"
