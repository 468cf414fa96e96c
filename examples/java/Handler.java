import module java.net.http;
import module jdk.httpserver;

final URI bankUrl = URI.create(System.getenv().getOrDefault("BANK_URL", "http://127.0.0.1:8001"));
final HttpClient bank = HttpClient.newHttpClient();

void pay(HttpExchange exchange) throws IOException {
    var headers = exchange.getRequestHeaders();
    var request = HttpRequest.newBuilder(bankUrl)
        .header("Idempotency-Key", headers.getFirst("ce-id"))
        .header("Account", Objects.toString(headers.getFirst("ce-partitionkey"), ""))
        .POST(HttpRequest.BodyPublishers.ofByteArray(exchange.getRequestBody().readAllBytes()))
        .timeout(Duration.ofSeconds(20));
    try {
        var reply = bank.send(request.build(), HttpResponse.BodyHandlers.ofString());
        int status = reply.statusCode();
        if (status == 429) {
            exchange.getResponseHeaders().set("Retry-After", reply.headers().firstValue("Retry-After").orElse("1"));
        }
        respond(exchange, status / 100 == 2 || status == 422 || status == 429 ? status : 502, reply.body());
    } catch (IOException | InterruptedException error) {
        respond(exchange, 502, error.toString());
    }
}

void respond(HttpExchange exchange, int status, String text) throws IOException {
    HttpHandlers.of(status, new Headers(), text).handle(exchange);
}

void main() throws IOException {
    int port = Integer.parseInt(System.getenv().getOrDefault("PORT", "8000"));
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", port), 128, "/payments", this::pay);
    server.setExecutor(Executors.newVirtualThreadPerTaskExecutor());
    server.start();
}
