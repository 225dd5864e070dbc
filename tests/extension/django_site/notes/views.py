from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from notes.models import Note


@transaction.atomic
def add(request, text):
    """Reads and then writes, so the positions show whether transactions were serial."""
    return JsonResponse(Note.objects.create(text=text, position=Note.objects.count()).position, safe=False)


def notes(request):
    return JsonResponse(list(Note.objects.order_by("id").values_list("text", "position")), safe=False)


urlpatterns = [path("add/<text>", add), path("notes", notes)]
