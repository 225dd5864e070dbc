"""A schema with a foreign key, and the statements that rebuild its parent table."""


def rows(connection, sql):
    return connection.execute(sql).fetchall()


REBUILD = "CREATE TABLE new(id INTEGER PRIMARY KEY); INSERT INTO new SELECT id FROM p; DROP TABLE p; ALTER TABLE new RENAME TO p"
FAMILY = """
CREATE TABLE p(id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1), (2), (3);
CREATE TABLE c(p REFERENCES p(id) ON DELETE CASCADE); INSERT INTO c VALUES (1), (1), (2);
CREATE TABLE n(p REFERENCES p(id) ON DELETE SET NULL); INSERT INTO n VALUES (3);
"""
