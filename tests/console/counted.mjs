// A question names what it is about, cannot be answered without its count, and affects only what it has counted.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, send, open, follow, see, click, fill, card, button, dialog, submit, deadLetter }) => {
  const publish = (topic, messages) => api("POST", `topics/${topic}/messages:publish`, { messages });
  const keyed = (keys) => keys.map((message_key) => ({ message_key, payload: "x" }));
  const paused = async (group, topic) => (await api("GET", `groups/${group}/paused-keys?topic=${topic}`)).paused;
  const pausedRow = (text) => card("Paused keys").getByRole("row").filter({ hasText: text });
  const actionsOf = (text) => pausedRow(text).getByRole("button").allInnerTexts();
  const ordered = { "corelog.order": "key" };

  let failed = 0;
  async function fail(...keys) {
    await publish("pay", keyed(keys));
    await deadLetter("ledger", "pay", (failed += keys.length));
  }
  const pausedKeys = async () => (await paused("ledger", "pay")).map((it) => it.message_key);
  await api("POST", "topics", { name: "pay", partitions: 1, settings: ordered });
  await fail("a-1");
  await open("group", { group: "ledger", tab: "dead-letters" });
  await click("Skip matching…");
  await fill("Key starts with", "b-");
  await see("0 paused keys in the topic pay", dialog);
  await fail("b-1", "b-2", "b-3");
  assert(await button("Skip messages", dialog).isDisabled());
  await fill("Key starts with", "b");
  await see("3 paused keys", dialog);
  await fail("b-4");
  await submit("Skip messages");
  assert.deepEqual(await pausedKeys(), ["a-1", "b-4"]);

  await click("Discard all…");
  await see("2 waiting dead letters", dialog);
  await see("all dead letters in the topic pay", dialog);
  await fail("c-1");
  await submit("Discard");
  assert.deepEqual(await pausedKeys(), ["c-1"]);

  await click("Redrive all…");
  await see("A redrive delivers 1 ", dialog);
  await fail("d-1");
  await submit("Redrive");
  await see("completed", card("Redrives"));
  await see("redriven, waits for a worker", pausedRow("c-1"));
  await see("dead-lettered", pausedRow("d-1"));
  for (const verb of ["Redrive…", "Correct…", "Discard…"]) {
    await click(verb, card("Dead letters"));
    await see("dead letter of the key d-1 at offset 6 in partition 0 of the topic pay", dialog);
    await click("Cancel", dialog);
  }

  // No dialog can be confirmed while its preview has failed.
  await api("POST", "users", { name: "alice", password: "the first password" });
  await api("POST", "tenants/default/acls", { acls: [{ user: "alice", resource_type: "topic", resource: "pay", operation: "read" }] });
  let isFailing = false;
  await page.route("**/v1/**", (route) => {
    const isPreview = route.request().url().endsWith(":preview") || route.request().postDataJSON()?.dry_run;
    return isFailing && isPreview ? route.fulfill({ status: 503, body: "" }) : route.fallback();
  });
  async function assertNeedsPreview(opener, verb, phrase) {
    isFailing = true;
    await click(opener);
    await see("status 503", dialog);
    if (phrase) await fill("Type the name to confirm", phrase);
    assert(await button(verb, dialog).isDisabled(), opener);
    isFailing = false;
    await click("Try again", dialog);
    await until(`${verb} is enabled`, () => button(verb, dialog).isEnabled());
    await click("Cancel", dialog);
  }
  await assertNeedsPreview("Discard all…", "Discard");
  await assertNeedsPreview("Redrive all…", "Redrive");
  await assertNeedsPreview("Skip matching…", "Skip messages");
  await assertNeedsPreview("Retry all now…", "Retry all now");
  await assertNeedsPreview("Pause group…", "Pause group");
  await assertNeedsPreview("Delete group…", "Delete group");
  await follow("Reset offsets");
  await click("Preview");
  await card("Preview").waitFor();
  await assertNeedsPreview("Reset offsets…", "Reset offsets");
  await open("topic", { topic: "pay", tab: "settings" });
  await assertNeedsPreview("Delete topic…", "Delete topic", "pay");
  isFailing = true;
  await click("Change retention.ms");
  await fill("Value", "1s");
  await click("Save");
  await see("status 503", dialog);
  assert.deepEqual((await api("GET", "topics/pay")).settings, ordered);
  await click("Cancel", dialog);
  await follow("ACLs");
  await assertNeedsPreview("Delete…", "Delete ACL");
  await follow("Users");
  await assertNeedsPreview("Delete alice", "Delete user");

  // A second kept password displaces the first.
  async function keepCurrent(password) {
    await click("Change alice");
    await fill("Password", password);
    await fill("Repeat the password", password);
    await dialog.getByRole("checkbox").check();
  }
  const firstWorks = async () => (await send("GET", "whoami", undefined, { authorization: `Basic ${btoa("alice:the first password")}` })).ok();
  await keepCurrent("the second password");
  await submit("Save");
  await keepCurrent("the third password");
  await click("Save");
  await see("already keeps an old password, which stops working", dialog);
  assert(await firstWorks());
  await submit("Save anyway");
  await until("the first password is revoked", async () => !(await firstWorks()));

  // A reset to the end does not skip what is published while its question is open.
  await api("POST", "groups/billing/offsets:commit", { topic: "pay", offsets: [{ partition: 0, offset: 0 }] });
  await open("group", { group: "billing", tab: "reset" });
  await page.getByLabel("Reset to").selectOption("latest");
  await click("Preview");
  await click("Reset offsets…");
  await see("7 to skip", dialog);
  await publish("pay", keyed(["e-1"]));
  await submit("Reset offsets");
  assert.equal((await api("GET", "groups/billing")).lag_records, 1);

  // A key that its producer has delayed by a week.
  await api("POST", "topics", { name: "reminders", partitions: 1, settings: { ...ordered, "retention.ms": "-1" } });
  await publish("reminders", [{ message_key: "next-week", payload: "x", delay_ms: 7 * 86_400_000 }, ...keyed(["next-week"])]);
  const poll = (group, topic) => api("POST", `groups/${group}/messages:fetch`, { topic, lease_ms: 600_000, max_wait_ms: 100 });
  await until("the delayed key", async () => (await poll("mailer", "reminders")) && (await paused("mailer", "reminders")).length === 1);
  await open("group", { group: "mailer", tab: "dead-letters" });
  await see(/delayed until \d{4}-\d\d-\d\d \d\d:\d\d:\d\d by its producer/, pausedRow("next-week"));
  assert.deepEqual(await actionsOf("next-week"), ["Skip…"]);
  await click("Skip…");
  await see("delayed message of the key next-week at offset 0 in partition 0 of the topic reminders", dialog);
  await submit("Skip message");

  // The error of a row's action is readable.
  const { messages } = await api("POST", "groups/mailer/messages:fetch", { topic: "reminders", lease_ms: 600_000, max_wait_ms: 20_000 });
  await api("POST", "groups/mailer/messages:nack", { receipts: [messages[0].receipt], delay_ms: 3_600_000 });
  await page.route("**/messages:retry", (route) => route.fulfill({ status: 503, body: "" }));
  await click("Retry now");
  assert((await pausedRow("next-week").getByRole("alert").boundingBox()).width > 200);

  // A gap, which grows while the question is open.
  await api("POST", "topics", { name: "logs", partitions: 1, settings: ordered });
  await poll("indexer", "logs");
  await api("PATCH", "groups/indexer/settings", { settings: { "corelog.paused": "true" } });
  await api("PATCH", "topics/logs", { settings: { "segment.ms": "100", "retention.bytes": "0" } });
  const lost = async () => (await paused("indexer", "logs"))[0]?.lost;
  for (const count of [1_000, 1_000, 1]) await publish("logs", keyed(Array(count).fill("k")));
  await until("the gap", async () => (await lost()) === 2_001);
  await open("group", { group: "indexer", tab: "dead-letters" });
  await see("gap: 2,001 messages", pausedRow("whole partition"));
  await click("Skip…");
  await see("without the 2,001 lost messages at offset 0 in partition 0 of the topic logs", dialog);
  await publish("logs", keyed(["k"]));
  await until("the larger gap", async () => (await lost()) === 2_002);
  await click("Skip gap", dialog);
  await see("has grown from 2001 to 2002", dialog);
  await click("Cancel", dialog);
  await see("gap: 2,002 messages");
  await click("Skip…");
  await submit("Skip gap");
  assert.equal(await lost(), undefined);
});
