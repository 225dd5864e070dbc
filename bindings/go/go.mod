module dqlitepy

go 1.19
