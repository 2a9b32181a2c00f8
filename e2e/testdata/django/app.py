"""A Django project that echoes request bodies to clients that know its secret."""

import os
from pathlib import Path

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, HttpResponseForbidden
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=os.environ["ALLOWED_HOSTS"].split(","),
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.middleware.common.CommonMiddleware",
    ],
    ROOT_URLCONF=__name__,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SECURE_SSL_REDIRECT=True,
)


def echo(request):
    if request.headers.get("Api-Key") != os.environ["API_KEY"]:
        return HttpResponseForbidden()
    return HttpResponse(request.body, headers={"Release": Path("release").read_text()})


urlpatterns = [path("echo", echo)]
app = get_wsgi_application()
