"""An HTTP server that requires client certificates if $MTLS is 1."""
import contextlib
import http.server
import os
import ssl

MTLS = os.environ["MTLS"] == "1"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        client = self.connection.getpeercert()["subjectAltName"][0][1] if MTLS else "plaintext"
        body = f"{os.environ['FAIRLEAD_REVISION']} {client}".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *args):
        pass


def load_context(identity):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=identity + "/bundle.pem")
    context.load_cert_chain(identity + "/cert.pem", identity + "/key.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    return context


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def finish_request(self, request, address):
        if not MTLS:
            return super().finish_request(request, address)
        with contextlib.suppress(ssl.SSLError):  # the files do not match while they are being replaced
            self.context = load_context(os.environ["FAIRLEAD_IDENTITY"])
        with self.context.wrap_socket(request, server_side=True) as connection:
            super().finish_request(connection, address)


Server(("", int(os.environ["PORT"])), Handler).serve_forever()
