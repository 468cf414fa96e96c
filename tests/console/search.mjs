// Finds messages by search and in the live tail, and follows one to its trace.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, seeAll, click, fill, card, dialog }) => {
  const publish = (messages) => api("POST", "topics/orders/messages:publish", { messages });
  const seePayloads = (payloads) => seeAll("td.preview", payloads);
  await api("POST", "topics", { name: "orders", partitions: 1, settings: { "corelog.order": "key" } });
  await publish([
    { message_key: "alice", payload: "hat", message_id: "order-1", headers: { source: "web:1" } },
    { message_key: "alice", payload: "scarf", headers: { source: "app" } },
    ...Array.from({ length: 650 }, (_, index) => ({ message_key: "bob", payload: `sock ${index};` })),
  ]);

  await open("topic", { topic: "orders", tab: "search" });
  for (const [label, value, payloads] of [
    ["Key", "alice", ["hat", "scarf"]],
    ["Message id", "order-1", ["hat"]],
    ["Text", "sock 77;", ["sock 77;"]],
    ["Header", "source: web:1", ["hat"]],
  ]) {
    await fill(label, value);
    await click("Search");
    await seePayloads(payloads);
    await fill(label, "");
  }
  await fill("Until", "yesterday");
  await click("Search");
  await see("Expected an age");
  await fill("Until", "7d");
  await click("Search");
  await see("No message matches.");

  // The second page never arrives, and its next attempt is throttled. Still, every message is found once.
  let requests = 0;
  await page.route("**/messages:search", (route) => {
    requests += 1;
    if (requests === 3) return route.fulfill({ status: 429 });
    if (requests !== 2) return route.continue();
  });
  await open("topic", { topic: "orders", tab: "search", text: "sock", from: "1h" });
  await until("the second page", () => requests === 2);
  const aborted = page.waitForEvent("requestfailed", (request) => request.url().endsWith(":search"));
  await Promise.all([aborted, click("Cancel")]);
  await see("Canceled");
  assert.equal(requests, 2);
  await click("Continue");
  await click("Find the next results");
  await see("Complete");
  await see("650 found");

  await follow("Live tail");
  await see("Waiting for new messages");
  await fill("Key", "carol");
  await click("Filter");
  await see("The last 100 matches");
  await publish([...Array(700).fill({ message_key: "bob", payload: "shoe" }), { message_key: "carol", payload: "coat" }]);
  await seePayloads(["coat"]);

  const fetch = { topic: "orders", lease_ms: 600_000, max_messages: 1, max_wait_ms: 60_000 };
  const [{ receipt }] = (await api("POST", "groups/ledger/messages:fetch", fetch)).messages;
  const failure = { receipts: [receipt], error_class: "permanent", error: "<b>out of stock</b>" };
  await api("POST", "groups/ledger/messages:nack", failure);
  await api("POST", "groups/billing/offsets:commit", { topic: "orders", offsets: [{ partition: 0, offset: 1 }] });
  await open("group", { group: "ledger", tab: "dead-letters" });
  await click("Open offset 0 of partition 0");
  await dialog.getByText("Envelope").click();
  const { envelope } = await api("GET", "topics/orders/partitions/0/messages/0?envelope=true");
  await see(String(envelope.batch_crc32c), dialog);
  await follow("Trace its key");
  const timeline = (offset, group) => card(`Partition 0, offset ${offset}`).getByRole("group", { name: `Group ${group}` });
  await see(failure.error, timeline(0, "ledger"));
  await see("corelog dlq redrive", timeline(0, "ledger"));
  await see(/^done$/, timeline(0, "billing"));
  await see(/^blocked$/, timeline(1, "ledger"));
  await see(/^unread$/, timeline(1, "billing"));
  await follow("Show the blocking message");
  await click("Open offset 0 of partition 0");
  await follow("Trace this message");
  await see(/^dead-lettered$/, timeline(0, "ledger"));
  await seeAll(".card h2", ["Trace", "Partition 0, offset 0"]);

  await publish([{ message_key: "carol", payload: "reminder", delay_ms: 3_600_000 }]);
  await open("topic", { topic: "orders", tab: "trace", key: "carol" });
  await click("Cancel message…");
  await click("Cancel message", dialog);
  await see(/^canceled$/);
});
