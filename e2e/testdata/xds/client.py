"""The equivalent of testxds for Python's grpcio."""
import http.server
import sys

import grpc

channels = {}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        host = self.headers["Host"]
        if host not in channels:
            channels.setdefault(host, grpc.insecure_channel("xds:///" + host))
        try:
            # The response has one short string field, which follows its tag and length.
            status, body = 200, channels[host].unary_unary("/grpc.testing.TestService/UnaryCall")(b"")[2:]
        except grpc.RpcError as e:
            status, body = 502, f"code={e.code().value[0]} {e.details()}".encode()
        self.send_response_only(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


ip, port = sys.argv[1].split(":")
http.server.ThreadingHTTPServer((ip, int(port)), Handler).serve_forever()
