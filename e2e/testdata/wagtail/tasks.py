from pathlib import Path

from celery import Celery
from django.conf import settings

app = Celery(broker="redis://redis:6379/0", backend="redis://redis:6379/1")


@app.task
def write_file(name):
    (Path(settings.MEDIA_ROOT) / name).write_text(settings.RELEASE)
