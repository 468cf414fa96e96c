// The page of a group shows what it holds, its order and its waiting dead letters, and keeps what the user has selected.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, seeAll, click, fill, choose, card, row, dialog, submit, deadLetter }) => {
  const publish = (topic, keys) =>
    api("POST", `topics/${topic}/messages:publish`, { messages: keys.map((message_key) => ({ message_key, payload: "x" })) });

  const settings = { "retention.ms": "1000", "segment.ms": "100", "corelog.retention.wait": "true" };
  await api("POST", "topics", { name: "events", partitions: 1, settings });
  await api("POST", "groups/stopped/offsets:commit", { topic: "events", offsets: [{ partition: 0, offset: 0 }] });
  await publish("events", ["a", "b", "c"]);
  const logStart = async () => (await api("GET", "topics/events")).partition_states[0].log_start_offset;
  await open("");
  await see("holds up to 1 MiB", card("Needs attention"));
  await follow("Group stopped");
  await see("On events: holds up to 1 MiB", card("Needs attention"));
  await click("Release held data…");
  await see("3 messages of topic events", dialog);
  assert.equal(await logStart(), 0);
  await submit("Release held data");
  await until("the released messages are deleted", async () => (await logStart()) === 3);

  // Three of seven dead letters are resolved, each in another way.
  const keys = ["k0", "k1", "k2", "k3", "k4", "k5", "k6"];
  await api("POST", "topics", { name: "pay", partitions: 1 });
  await api("POST", "topics", { name: "audit", partitions: 1, settings: { "corelog.order": "none" } });
  await api("POST", "groups/ledger/messages:fetch", { topic: "audit", lease_ms: 600_000 });
  await publish("pay", keys);
  await deadLetter("ledger", "pay", keys.length);
  await api("POST", "groups/ledger/keys:skip", { topic: "pay", message_key: "k0" });
  await api("POST", "groups/ledger/dead-letters:discard", { topic: "pay", message_key: "k1" });
  await api("POST", "groups/ledger/redrives", { topic: "pay", message_key: "k2" });
  const { messages } = await api("POST", "groups/ledger/messages:fetch", { topic: "pay", lease_ms: 600_000, max_wait_ms: 20_000 });
  await api("POST", "groups/ledger/messages:ack", { receipts: [messages[0].receipt] });
  await follow("Dead letters");
  await seeAll('td[data-label="Waiting dead letters"]', ["4"]);
  await follow("ledger");
  await see("4 waiting.", card("Dead letters"));
  const keysIn = (name) => `[aria-label="${name}"] td[data-label="Key"]`;
  await seeAll(keysIn("Dead letters"), ["k3", "k4", "k5", "k6", "k0", "k1", "k2"]);

  /** Calls `check` now, after a reload, and after the user has left the page and gone back. */
  async function assertKept(check) {
    await check();
    await page.reload();
    await check();
    await follow("API reference");
    await see("/v1/topics");
    await page.goBack();
    await check();
  }
  const topic = () => page.getByLabel("Topic", { exact: true }).inputValue();
  await choose("Topic", "audit");
  await assertKept(async () => {
    await see("There are no dead letters");
    assert.equal(await topic(), "audit");
  });
  await choose("Topic", "pay");
  await see("4 waiting.");
  await fill("Key", "k5");
  await click("Filter");
  await assertKept(async () => {
    await seeAll(keysIn("Paused keys"), ["k5"]);
    await seeAll(keysIn("Dead letters"), ["k5"]);
  });
  await click("Discard matching…");
  await see("dead letters of the key k5 in the topic pay", dialog);
  await click("Cancel", dialog);
  await follow("Reset offsets");
  await page.getByLabel("Reset to").selectOption("latest");
  await assertKept(async () => assert.deepEqual([await topic(), await page.getByLabel("Reset to").inputValue()], ["pay", "latest"]));
  await open("group", { group: "ledger", tab: "dead-letters", topic: "events" });
  await see("The group does not read this topic");

  // The waiting ones fill the first page, and the resolved ones follow them on the second.
  await publish("pay", Array.from({ length: 17 }, (_, index) => `m${index}`));
  await deadLetter("ledger", "pay", keys.length + 17);
  await choose("Topic", "pay");
  await see("About 21 waiting.", card("Dead letters"));
  await click("Next", card("Dead letters"));
  await assertKept(() => seeAll(keysIn("Dead letters"), ["m16", "k0", "k1", "k2"]));
  await choose("Topic", "audit");
  await see("0 waiting.");
  assert.equal(await page.locator(".pager").count(), 0);

  await follow("Lag");
  await seeAll('[aria-label="Order"] td:not(:last-child)', ["audit", "none", "the topic's setting", "pay", "key", "the default"]);

  await follow("Topics");
  await row("events").waitFor();
  await fill("Filter topics", "t");
  await click("Topic");
  await click("Topic");
  await assertKept(() => seeAll("td:first-child", ["events", "audit"]));
});
