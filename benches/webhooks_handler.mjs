// The application behind the forwarder in webhooks.py. Usage: node webhooks_handler.mjs PORT JOURNAL
import { openSync, writeSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { json } from "node:stream/consumers";

const journal = openSync(process.argv[3], "a");
const trivial = { count: 0, firstMs: 0, lastMs: 0 };

/**
 * Delivers an event to a simulated endpoint. A delivery is in the journal before the response, so it survives a kill.
 * @param {import("node:http").IncomingMessage} request
 * @param {import("node:http").ServerResponse} response
 */
async function dispatch(request, response) {
  const event = /** @type {{kind: string, number: number, published_ms: number}} */ (await json(request));
  const waitMs = performance.timeOrigin + performance.now() - event.published_ms;
  await sleep(event.kind === "slow" ? 5000 : 10);
  if (event.kind === "limited") {
    response.writeHead(429, { "retry-after": "5" });
  } else if (event.kind === "down") {
    response.writeHead(502);
  } else {
    writeSync(journal, `${request.headers["ce-partitionkey"]} ${event.number} ${waitMs}\n`);
  }
  response.end();
}

createServer((request, response) => {
  if (request.url === "/trivial") {
    request.resume().on("end", () => {
      trivial.lastMs = performance.now();
      trivial.firstMs ||= trivial.lastMs;
      trivial.count += 1;
      response.end();
    });
  } else if (request.url === "/trivial/counts") {
    response.end(JSON.stringify(trivial));
    Object.assign(trivial, { count: 0, firstMs: 0 });
  } else {
    dispatch(request, response).catch(() => response.destroy());
  }
}).listen(Number(process.argv[2]), "127.0.0.1");
