// Starts with an empty broker, and performs every action of the console.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, send, open, follow, see, click, fill, card, dialog, button }) => {
  await open("");
  await see("Cluster healthy");
  await see("p99", card("Latency"));
  await see("replication", card("Latency"));
  for (const [view, text] of [
    ["Topics", "There are no topics"],
    ["Groups", "There are no groups"],
    ["Dead letters", "There are no share groups"],
    ["Tenants", "no limit"],
  ]) {
    await follow(view);
    await see(text);
  }
  await open("topic", { topic: "absent" });
  await page.getByRole("alert").waitFor();
  await open("absent");
  await see("This page does not exist");

  // The reference lists every operation, and renders each of them.
  await follow("API reference");
  await see("/v1/topics/{topic}/messages:publish");
  const operations = Object.values((await api("GET", "openapi.json")).paths).flatMap(Object.values);
  assert.equal(await page.locator("details").count(), operations.length);
  await page.locator("details").evaluateAll((all) => all.forEach((details) => (details.open = true)));
  await until("all operations", async () => (await page.locator(".operation").count()) === operations.length);
  await see("max_wait_ms");

  await follow("Topics");
  await click("Create topic");
  await fill("Name", "orders");
  await fill("Settings, one per line", "corelog.order=key\ncorelog.retry.max.attempts=2");
  await click("Create");
  await see("No key is hot");
  await follow("Messages");
  await see("There are no messages here");
  await follow("Publish");
  await fill("Key", "alice");
  await fill("Payload", '{"total":12345678901234567890}');
  await fill("Headers, one per line", "source: test");
  await click("Publish");
  await follow("partition 0, offset 0");
  await click("Open offset 0 of partition 0");
  await see('"total": 12345678901234567890', dialog);
  await see("source", dialog);
  await page.keyboard.press("Escape");

  // The tail shows only new messages, and the browser pages through all of them.
  const publish = (messages) => api("POST", "topics/orders/messages:publish", { messages });
  await follow("Live tail");
  // A tail starts at the last polled high watermarks, which may precede the first message.
  await page.reload();
  await see("Waiting for new messages");
  await publish(Array.from({ length: 59 }, (_, index) => ({ message_key: "bob", payload: `payment ${index + 1};` })));
  await see("payment 59;");
  assert.equal(await page.getByText("alice").count(), 0);
  await open("topic", { topic: "orders", tab: "messages", partition: 0 });
  await see("Log start 0, high watermark 60");
  await click("Older");
  await see("alice");
  await click("Newer");
  await see("payment 59;");
  assert.deepEqual((await api("GET", "groups")).groups, []);

  // Neither a preview nor a canceled confirmation moves an offset.
  await api("POST", "groups/billing/offsets:commit", { topic: "orders", offsets: [{ partition: 0, offset: 18 }] });
  const committed = async () => (await api("GET", "groups/billing")).partitions[0].committed_offset;
  await follow("Groups");
  await page.getByRole("cell", { name: "42", exact: true }).waitFor();
  await follow("billing");
  await see("not catching up");
  await follow("Members");
  await see("The group has no members");
  await follow("Reset offsets");
  await click("Preview");
  await see("18 read again");
  await click("Reset offsets…");
  await see("overwrites the reset", dialog);
  await click("Cancel", dialog);
  assert.equal(await committed(), 18);
  await click("Reset offsets…");
  await click("Reset offsets", dialog);
  await see("The offsets were reset");
  assert.equal(await committed(), 0);

  // Alice's message fails twice and Bob's first one permanently, which pauses both keys.
  const lease = async () =>
    (await api("POST", "groups/ledger/messages:fetch", { topic: "orders", lease_ms: 600_000, max_wait_ms: 100 }))
      .messages;
  const paused = async () => (await api("GET", "groups/ledger/paused-keys?topic=orders")).paused;
  await until("two dead letters", async () => {
    for (const { receipt, message_key, attempt } of await lease()) {
      const failure = message_key === "bob" ? { error_class: "permanent" } : { delay_ms: 0 };
      await api("POST", "groups/ledger/messages:nack", {
        receipts: [receipt],
        error: `failure ${attempt}`,
        ...failure,
      });
    }
    return (await api("GET", "groups/ledger/dead-letters?topic=orders")).dead_letters.length === 2;
  });
  await follow("Dead letters");
  await follow("ledger");
  await click("Open offset 0 of partition 0");
  await see("failure 1", dialog);
  await see("failure 2", dialog);
  await click("Close", dialog);
  const pausedRow = (key) => card("Paused keys").getByRole("row").filter({ hasText: key });
  await click("Skip…", pausedRow("bob"));
  await see("58 waiting messages", dialog);
  assert.equal((await paused()).length, 2);
  await click("Skip message", dialog);
  await pausedRow("bob").waitFor({ state: "detached" });
  await click("Redrive…", pausedRow("alice"));
  await see("1 dead letter", dialog);
  assert.deepEqual((await api("GET", "groups/ledger/redrives")).redrives, []);
  await click("Redrive", dialog);
  await until("the redriven message", async () => (await lease()).some((message) => message.message_key === "alice"));
  await see("completed", card("Redrives"));

  // Two more dead letters: one is corrected, and a filter skips the other.
  await api("POST", "topics", { name: "fixes", partitions: 1, settings: { "corelog.order": "key" } });
  const broken = ["carol", "dave"].map((message_key) => ({ message_key, payload: "broken" }));
  await api("POST", "topics/fixes/messages:publish", { messages: broken });
  const leaseFixes = async () =>
    (await api("POST", "groups/fixer/messages:fetch", { topic: "fixes", lease_ms: 600_000, max_wait_ms: 10_000 })).messages;
  const receipts = (await leaseFixes()).map((message) => message.receipt);
  await api("POST", "groups/fixer/messages:nack", { receipts, error_class: "permanent" });
  await follow("Groups");
  await follow("fixer");
  await click("Pause group…");
  await click("Pause group", dialog);
  await click("Resume group…");
  await click("Resume group", dialog);
  await see("Pause group…");
  await follow("Dead letters");
  await follow("fixer");
  await click("Skip matching…");
  await see("2 paused keys", dialog);
  await fill("Key starts with", "da");
  await see("1 paused key", dialog);
  await click("Skip messages", dialog);
  await pausedRow("dave").waitFor({ state: "detached" });
  await click("Correct…", card("Dead letters").getByRole("row").filter({ hasText: "carol" }));
  await dialog.getByRole("textbox").fill("fixed");
  await click("Redrive", dialog);
  assert.deepEqual((await leaseFixes()).map((message) => message.payload), ["fixed"]);

  // A worker hands three keys back for an hour. One is retried from its row, and then the whole group.
  await api("POST", "topics", { name: "hooks", partitions: 1, settings: { "corelog.order": "key" } });
  const hooks = ["erin", "frank", "grace"].map((message_key) => ({ message_key, payload: "hook" }));
  await api("POST", "topics/hooks/messages:publish", { messages: hooks });
  const leaseHooks = async () => {
    const request = { topic: "hooks", worker_id: "sender-1", lease_ms: 600_000, max_wait_ms: 20_000 };
    return (await api("POST", "groups/sender/messages:fetch", request)).messages;
  };
  const deferred = (await leaseHooks()).map((message) => message.receipt);
  await open("group", { group: "sender", tab: "members" });
  await see("hooks/0 offset 0", page.getByRole("row").filter({ hasText: "http:sender-1" }));
  await api("POST", "groups/sender/messages:return", { receipts: deferred, delay_ms: 3_600_000 });
  await open("group", { group: "sender", tab: "dead-letters" });
  await see("delayed until", pausedRow("frank"));
  await click("Retry now", pausedRow("frank"));
  assert.deepEqual((await leaseHooks()).map((message) => message.message_key), ["frank"]);
  await click("Retry all now…");
  await click("Retry all now", dialog);
  await see("2 messages made due");
  assert.deepEqual((await leaseHooks()).map((message) => message.message_key), ["erin", "grace"]);

  // At one message per second, this redrive outlasts the test.
  const jobs = Array.from({ length: 500 }, () => ({ payload: "job" }));
  await api("POST", "topics", { name: "jobs", partitions: 1, settings: { "corelog.order": "none" } });
  await api("POST", "topics/jobs/messages:publish", { messages: jobs });
  await until("the failed jobs", async () => {
    const { messages } = await api("POST", "groups/workers/messages:fetch", { topic: "jobs", lease_ms: 600_000 });
    const failure = { receipts: messages.map((message) => message.receipt), error_class: "permanent" };
    if (messages.length > 0) await api("POST", "groups/workers/messages:nack", failure);
    const counted = await send("POST", "groups/workers/redrives", { topic: "jobs", dry_run: true });
    return (await counted.json()).matched === jobs.length;
  });
  await follow("Dead letters");
  await follow("workers");
  await click("Redrive all…");
  await fill("Messages per second", "1");
  await click("Redrive", dialog);
  async function expectRedrive(state) {
    await card("Redrives").getByText(state, { exact: true }).waitFor();
    assert.equal((await api("GET", "groups/workers/redrives")).redrives[0].state, state);
  }
  await click("Pause");
  await expectRedrive("paused");
  await click("Resume");
  await expectRedrive("running");
  await click("Cancel…");
  await click("Cancel redrive", dialog);
  await expectRedrive("canceled");

  await api("POST", "topics", { name: "copy", partitions: 1, settings: { "corelog.mirror.source": "1".repeat(32) } });
  await follow("Topics");
  await see("read-only mirror", page.getByRole("row").filter({ hasText: "copy" }));
  assert.equal(await page.getByText("read-only mirror").count(), 1);
  await open("topic", { topic: "copy", tab: "publish" });
  await see("It rejects publishes until it is promoted");
  assert(await button("Publish").isDisabled());

  await open("group", { group: "billing" });
  await click("Delete group…");
  await see("has not processed up to 60 messages", dialog);
  assert.equal(await committed(), 0);
  await click("Delete group", dialog);
  await page.getByRole("heading", { name: "Groups", exact: true }).waitFor();
  assert.equal((await send("GET", "groups/billing")).status(), 404);

  await open("topic", { topic: "orders" });
  await click("Delete topic…");
  await fill("Type the name to confirm", "order");
  assert(await button("Delete topic", dialog).isDisabled());
  await fill("Type the name to confirm", "orders");
  await api("GET", "topics/orders");
  await click("Delete topic", dialog);
  await page.getByRole("heading", { name: "Topics", exact: true }).waitFor();
  assert.equal((await send("GET", "topics/orders")).status(), 404);
});
