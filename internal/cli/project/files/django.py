import importlib, os
project = importlib.import_module(os.environ["PROJECT_SETTINGS_MODULE"])
globals().update({name: value for name, value in vars(project).items() if name.isupper()})
DEBUG = os.environ.get("DJANGO_DEBUG") == "1"
ALLOWED_HOSTS = getattr(project, "ALLOWED_HOSTS", None) or ["*"]  # gateways forward only declared names
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
STATIC_ROOT = getattr(project, "STATIC_ROOT", None) or "/app/staticfiles"
WHITENOISE_USE_FINDERS = not os.path.isdir(STATIC_ROOT)
if "whitenoise" not in str(getattr(project, "MIDDLEWARE", [])):
    MIDDLEWARE = ["whitenoise.middleware.WhiteNoiseMiddleware", *getattr(project, "MIDDLEWARE", [])]
if not hasattr(project, "LOGGING"):  # errors would otherwise only be mailed
    LOGGING = {"version": 1, "disable_existing_loggers": False,
               "handlers": {"all": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["all"], "level": "WARNING"}}
for database in getattr(project, "DATABASES", {}).values():
    name = str(database.get("NAME"))
    if database.get("ENGINE", "").endswith("sqlite3") and os.path.abspath(name).startswith("/app/") and ":memory:" not in name:
        if not os.path.ismount("/data") and "FAIRLEAD_BUILD" not in os.environ:
            raise SystemExit("The SQLite database would be lost. Configure another, or deploy with --volume NAME:/data.")
        database["NAME"] = os.path.join("/data", os.path.basename(name))
