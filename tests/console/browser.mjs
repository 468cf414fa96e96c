// Opens the console in headless Chromium. tests/system/console.rs starts the brokers and runs the other files here.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

const { chromium } = createRequire(`${process.env.CORELOG_NODE_MODULES}/`)("playwright-core");

/** The time after which a test counts as hung. */
const TIMEOUT_MS = Number(process.env.CORELOG_CONSOLE_TIMEOUT_MS ?? 120_000);

/** The argument of the test: the `url` of a broker, and whatever else the scenario needs. */
export const input = JSON.parse(process.argv[2]);

export async function until(description, condition) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting for ${description}`);
    await sleep(100);
  }
}

/** Returns the functions with which a scenario drives `page` and calls the API directly. */
function driver(page, context) {
  const button = (name, scope = page) => scope.getByRole("button", { name, exact: true });
  const headers = input.password ? { authorization: `Basic ${btoa(`admin:${input.password}`)}` } : {};
  async function send(method, path, data, extraHeaders) {
    const options = { method, data, headers: { ...headers, ...extraHeaders }, timeout: TIMEOUT_MS };
    return context.request.fetch(`${input.url}/v1/${path}`, options);
  }
  return {
    page,
    context,
    button,
    send,
    dialog: page.getByRole("dialog"),
    card: (name) => page.getByRole("region", { name, exact: true }),
    see: (text, scope = page) => scope.getByText(text).first().waitFor(),
    click: (name, scope) => button(name, scope).first().click(),
    fill: (label, value) => page.getByLabel(label, { exact: true }).fill(value),
    choose: (label, value) => page.getByLabel(label, { exact: true }).last().selectOption(value),
    row: (text) => page.getByRole("row").filter({ has: page.getByText(text, { exact: true }) }),
    /** Waits until the elements that match `selector` have exactly these texts. */
    seeAll: (selector, texts) =>
      until(`${selector} to be ${texts}`, async () =>
        isDeepStrictEqual((await page.locator(selector).allInnerTexts()).map((text) => text.trim()), texts),
      ),
    /** Confirms the dialog with the button `verb`, and waits until it has closed. */
    async submit(verb) {
      await button(verb, page.getByRole("dialog")).click();
      await page.getByRole("dialog").waitFor({ state: "detached" });
    },
    /** Calls a function of the console with each list of arguments. An error becomes null. */
    async assertResults(module, name, cases) {
      async function call([module, name, cases]) {
        const exported = await import(`/console/src/${module}`);
        const attempt = async (inputs) => exported[name](...inputs);
        return Promise.all(cases.map(async ([inputs]) => [inputs, await attempt(inputs).catch(() => null)]));
      }
      assert.deepEqual(await page.evaluate(call, [module, name, cases]), cases);
    },
    /** Lets a share group fail the next `count` messages of a topic permanently, and waits for their dead letters. */
    async deadLetter(group, topic, count) {
      const call = async (...request) => (await send(...request)).json();
      const url = `groups/${encodeURIComponent(group)}`;
      await until(`${count} dead letters`, async () => {
        const { messages = [] } = await call("POST", `${url}/messages:fetch`, { topic, lease_ms: 600_000, max_wait_ms: 100 });
        const receipts = messages.map((message) => message.receipt);
        const error = "the currency of this payment is not one that the ledger knows";
        if (receipts.length > 0) await call("POST", `${url}/messages:nack`, { receipts, error_class: "permanent", error });
        return (await call("GET", `${url}/dead-letters?topic=${topic}`)).dead_letters?.length === count;
      });
    },
    follow: (name) => page.getByRole("link", { name, exact: true }).first().click(),
    open: (view, parameters = {}) => page.goto(`${input.url}/#/${view}?${new URLSearchParams(parameters)}`),
    async api(method, path, data, extraHeaders) {
      const response = await send(method, path, data, extraHeaders);
      assert(response.ok(), `${method} ${path}: ${await response.text()}`);
      return response.status() === 204 ? null : response.json();
    },
  };
}

/** Runs `scenario`. Also fails on a script error, a policy violation, an alert or a request to another origin. */
export async function run(scenario) {
  const executablePath =
    process.env.CORELOG_CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const context = await browser.newContext({ ignoreHTTPSErrors: true, locale: "en-US" });
  context.setDefaultTimeout(TIMEOUT_MS);
  // A broker on a slow machine can miss the console's request timeout. Shorter timeouts belong to polls, which are repeated.
  await context.addInitScript((extraMs) => {
    const timeout = AbortSignal.timeout.bind(AbortSignal);
    AbortSignal.timeout = (ms) => timeout(ms < 20_000 ? ms : ms + extraMs);
  }, TIMEOUT_MS);
  const page = await context.newPage();
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("dialog", (dialog) => problems.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== input.url) problems.push(`request to ${request.url()}`);
  });
  page.on("console", (message) => {
    // The browser logs every failed API request, and scenarios provoke those.
    const isApiError = /^Failed to load resource/.test(message.text()) && !message.location().url.includes("/console/");
    if (message.type() === "error" && !isApiError) problems.push(message.text());
  });
  try {
    await scenario(driver(page, context));
    assert.deepEqual(problems, []);
  } catch (error) {
    const text = await page.evaluate(() => document.body.innerText).catch(String);
    console.error(problems, `\nThe page ${page.url()} shows:\n${text.slice(0, 3000)}`);
    throw error;
  } finally {
    await browser.close();
  }
}
