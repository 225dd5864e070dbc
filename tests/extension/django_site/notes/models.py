from django.db import models


class Note(models.Model):
    text = models.TextField()
    position = models.IntegerField(default=0)
