"""The parts of libdqlitepy.sqlalchemy."""
