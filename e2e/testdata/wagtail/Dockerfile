FROM python:3
WORKDIR /app
RUN wagtail start cms . && install -d -o 1000 -g 1000 media
COPY . .
ENV DJANGO_SETTINGS_MODULE=settings
USER 1000:1000
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "cms.wsgi"]
