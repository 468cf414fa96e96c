import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";

const bankUrl = process.env.BANK_URL ?? "http://127.0.0.1:8001";

createServer(async (request, response) => {
  try {
    const { "ce-id": id, "ce-partitionkey": account = "" } = request.headers;
    const reply = await fetch(bankUrl, {
      method: "POST",
      headers: { "Idempotency-Key": String(id), Account: String(account) },
      body: new Uint8Array(await buffer(request)),
      redirect: "error",
      signal: AbortSignal.timeout(20_000),
    });
    const text = await reply.text();
    if (reply.status === 429) response.setHeader("Retry-After", reply.headers.get("Retry-After") ?? "1");
    response.writeHead(reply.ok || [422, 429].includes(reply.status) ? reply.status : 502).end(text);
  } catch (error) {
    response.writeHead(502).end(String(error));
  }
}).listen(Number(process.env.PORT ?? 8000), "127.0.0.1");
