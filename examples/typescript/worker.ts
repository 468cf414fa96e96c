import { DatabaseSync } from "node:sqlite";
import { setTimeout as sleep } from "node:timers/promises";

interface Message {
  message_id: string;
  message_key?: string | null;
  payload?: string | null;
  attempt: number;
  receipt: string;
}

const broker = process.env.CORELOG_URL ?? "http://127.0.0.1:8080";
const database = new DatabaseSync("ledger.db");
database.exec("CREATE TABLE IF NOT EXISTS ledger (id TEXT PRIMARY KEY, account TEXT, amount INTEGER)");
const insert = database.prepare("INSERT OR IGNORE INTO ledger VALUES (?, ?, ?)");

async function call(action: string, body: object) {
  const response = await fetch(`${broker}/v1/groups/ledger/messages:${action}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function book({ message_id: id, message_key: account, payload, attempt, receipt }: Message) {
  const receipts = [receipt];
  if (!account || !/^-?\d{1,15}$/.test(payload ?? "")) {
    return call("nack", { receipts, error_class: "permanent", error: "invalid payment" });
  }
  try {
    if (id === "payment-1" && attempt === 1) throw new Error("simulated outage");
    const { changes } = insert.run(id, account, Number(payload));
    console.log(`${id}: ${changes ? "booked" : "duplicate"}`);
  } catch (error) {
    console.log(`${id}: ${(error as Error).message}`);
    return call("nack", { receipts, error: String(error) });
  }
  return call("ack", { receipts });
}

// The messages of a fetch share one lease. Raise max_messages if they are quick to process.
const lease = { topic: "payments", lease_ms: 30_000, max_messages: 1, max_wait_ms: 5_000 };
while (true) {
  try {
    const { messages } = (await call("fetch", lease)) as { messages: Message[] };
    await Promise.all(messages.map(book));
  } catch (error) {
    // A message that was not settled returns when its lease ends.
    console.error(error);
    await sleep(1_000);
  }
}
