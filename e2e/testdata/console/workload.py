"""A service that passes its probes.

After a request for /break, its instance fails all other requests. It always fails $BROKEN_PATH.
/crash makes it exit after a long stack trace, and /slow takes a minute.
"""
import http.server
import os
import time

broken = False


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        global broken
        broken = broken or self.path == "/break"
        if self.path == "/crash":
            print("out of (memory)", *(f"frame {n}" for n in range(1500)), sep="\n", flush=True)
            os._exit(7)
        if self.path == "/slow":
            print("slow request", flush=True)
            time.sleep(60)
        has_bug = self.path == os.environ.get("BROKEN_PATH")
        if has_bug:
            print("no table named carts", flush=True)
        self.send_response(500 if broken or has_bug else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *args):
        pass


print("listening;", os.environ.get("BANNER", ""), flush=True)
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
