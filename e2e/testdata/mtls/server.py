"""A TCP server that speaks first, and then echoes."""
import os
import socketserver


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(os.environ["FAIRLEAD_REVISION"].encode() + b"\n")
        for line in self.rfile:
            self.wfile.write(line)


socketserver.ThreadingTCPServer.daemon_threads = True
socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
