"""Records every state of the files' database with a trigger, and turns states and folders into comparable values."""

import hashlib
import os
import stat
from contextlib import closing

import libdqlitepy

PUBLISHED = """SELECT head, stamp, path, mode, link, content, size, start, data, zeros, version
    FROM state LEFT JOIN entries ON id <= head AND deleted IS NULL LEFT JOIN chunks USING (content)"""
# Each transaction of `run` begins by changing the stamp, so this sees what the one before has left.
RECORDING = f"""
CREATE TABLE IF NOT EXISTS seen AS {PUBLISHED} LIMIT 0;
CREATE TRIGGER IF NOT EXISTS record BEFORE UPDATE OF stamp ON state BEGIN INSERT INTO seen {PUBLISHED}; END;"""


def connect(cluster):
    return closing(libdqlitepy.connect(addresses=cluster.list, database="dqlitepy-files", autocommit=True, timeout=60))


def is_local(path):
    return "local" in path.split("/")


def summarize(files):
    """`files` has the mode, an identity that hard links share, and the bytes of each path."""
    files = {path: file for path, file in files.items() if not (path.startswith("app.db") or is_local(path))}
    return {
        path: (oct(mode), min(it for it in files if files[it][1] == identity), len(data), hashlib.sha1(data).hexdigest()[:10])
        for path, (mode, identity, data) in files.items()
    }


def read_folder(folder):
    files = {}
    for directory, inner, names in os.walk(folder):
        inner[:] = [name for name in inner if not name.startswith(".dqlitepy")]
        for path in (folder / directory / name for name in inner + names if not name.startswith(("app.db", ".dqlitepy"))):
            found, name = path.lstat(), str(path.relative_to(folder))
            if stat.S_ISREG(found.st_mode):
                files[name] = found.st_mode, found.st_ino, path.read_bytes()
            else:
                files[name] = found.st_mode, name, os.readlink(bytes(path)) if stat.S_ISLNK(found.st_mode) else b""
    return files


class StoredStates:
    def __init__(self, cluster):
        self.cluster, self.head, self.contents = cluster, 0, {}
        with connect(cluster) as db:
            db.executescript(RECORDING + "DELETE FROM seen")

    def take(self):
        """Returns the head and the files of each state since the last call, and of the present one."""

        def drain(db):
            rows = db.execute(f"SELECT * FROM seen UNION ALL {PUBLISHED}").fetchall()
            db.execute("DELETE FROM seen")
            return rows

        states = {}
        with connect(self.cluster) as db:
            for head, stamp, *row in db.run_transaction(drain):
                states.setdefault((head, stamp), []).append(row)
        return [(head, self.assemble(head, rows)) for (head, _), rows in states.items()]

    def assemble(self, head, rows):
        files, contents, patched = {}, {}, {}
        for path, mode, link, content, size, start, data, zeros, version in (row for row in rows if row[0]):
            if content not in contents:
                contents[content] = bytearray(b"?" * size)
                patched[content] = self.contents.get(content, bytearray())[:size]
            if start is not None and start < size:
                part = (data + bytes(zeros))[: size - start]
                contents[content][start : start + len(part)] = part
                if version > self.head:
                    patched[content][start : start + len(part)] = part[: max(0, len(patched[content]) - start)]
            files[path.decode()] = mode, link or path, contents[content]
        is_whole = not any(b"????" in data for data in contents.values())
        assert is_whole, "a stored file lacks data"
        has_versions = all(contents[content].startswith(data) for content, data in patched.items())
        assert has_versions, "a waiting host would keep old bytes"
        self.head, self.contents = head, contents
        return summarize(files)
