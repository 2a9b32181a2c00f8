from pathlib import Path

from cms.urls import urlpatterns as site
from django.conf import settings
from django.http import HttpResponse
from django.urls import path

import tasks


def releases(request, name):
    """Reports the releases of this process and of the worker, which answers through the shared volume."""
    tasks.write_file.delay(name).get()
    worker = (Path(settings.MEDIA_ROOT) / name).read_text()
    return HttpResponse(f"web={settings.RELEASE} worker={worker}")


urlpatterns = [path("releases/<name>", releases), *site]
