"""What `manage.py test` runs. Two classes give --parallel two workers."""

import os

from django.db import connections
from django.test import TestCase, TransactionTestCase

from notes.models import Note


class InTransaction(TestCase):
    def test_a_request_writes(self):
        self.assertEqual(self.client.get("/add/first").json(), 0)


class WithCommits(TransactionTestCase):
    databases = "__all__"

    def test_databases_are_replicated_and_begin_empty(self):
        self.assertEqual(Note.objects.count(), 0)
        Note.objects.create(text="from a test")
        for connection in connections.all():
            with connection.cursor() as cursor:
                self.assertRegex(cursor.execute("PRAGMA dqlitepy_database").fetchone()[0], os.environ["SITE_TEST_NAME"])
            self.assertEqual(Note.objects.using(connection.alias).get().text, "from a test")
