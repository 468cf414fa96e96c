from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Ledger(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        amount = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            print(self.headers["ce-partitionkey"], "paid", int(amount))
            status, text = 200, ""
        except ValueError as error:
            status, text = 500, str(error)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer.request_queue_size = 128  # Up to 64 requests arrive at once.
ThreadingHTTPServer(("127.0.0.1", 8000), Ledger).serve_forever()
