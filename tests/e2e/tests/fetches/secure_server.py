"""A server with TLS, and a proxy whose tunnels all lead to it. Prints their ports, and then what they get."""

import socket
import socketserver
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def say(line):
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


class Mails(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        say(f"POST {self.headers['host']}")
        self.send_response(202)
        self.send_header("content-length", "0")
        self.end_headers()


def copy(source, sink):
    while data := source.recv(65536):
        sink.sendall(data)


class Tunnel(BaseHTTPRequestHandler):
    def do_CONNECT(self):
        say(f"CONNECT {self.path}")
        with socket.create_connection(server.server_address) as target:
            self.send_response(200)
            self.end_headers()
            threading.Thread(target=copy, args=(target, self.connection), daemon=True).start()
            copy(self.connection, target)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(*sys.argv[1:])
server = ThreadingHTTPServer(("127.0.0.1", 0), Mails)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
proxy = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel)
say(f"{server.server_address[1]} {proxy.server_address[1]}")
threading.Thread(target=proxy.serve_forever, daemon=True).start()
server.serve_forever()
