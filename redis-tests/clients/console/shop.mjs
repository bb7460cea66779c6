// The cluster that tests/browser.rs has started, and a browser for its console.
import { execFile, execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { getPriority, setPriority } from "node:os";
import { promisify } from "node:util";

const require = createRequire(`${process.env.NODE_CLIENTS}/package.json`);
const [password, psql, database, ...processes] = process.argv.slice(2);

export const VIEWS = ["overview", "groups", "key", "changes", "cluster", "trouble", "queries"];
export const PHONE = { viewport: { width: 360, height: 740 }, isMobile: true, hasTouch: true };

export const [frontend, ...nodes] = processes.map((words) => {
  const [host, pid] = words.split(" ");
  return { host, pid: Number(pid), url: `http://${host}:9999/` };
});

export const sql = (text) => promisify(execFile)(psql, [database, "-X", "-c", text]);
export const connect = ({ host }) => new (require("ioredis").Redis)({ host, password });

// The browser must not keep the nodes from renewing their leases.
setPriority(Math.min(19, getPriority() + 5));

export const browser = await require("playwright-core").chromium.launch({
  executablePath:
    process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: ["--no-proxy-server", "--disable-gpu", "--disable-quic"],
});

/** A page that answers the browser's question for the password. */
export async function open(url, options = {}) {
  const defaults = { httpCredentials: { username: "default", password }, viewport: { width: 1280, height: 860 } };
  const page = await browser.newPage({ ...defaults, ...options });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => {
    throw error;
  });
  await page.goto(url);
  return page;
}

export async function visit(page, hash) {
  await page.goto(new URL(`#${hash}`, page.url()).href);
  await page.locator("h1", { hasText: hash.split("?")[0] }).waitFor({ state: "attached" });
}

/** The rules of WCAG that the page breaks. */
export async function accessibilityErrors(page) {
  if (await page.evaluate("!window.axe")) await page.evaluate(require("axe-core").source);
  const { violations } = await page.evaluate(
    "axe.run({ runOnly: ['wcag2a', 'wcag2aa'], resultTypes: ['violations'] })",
  );
  return violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
}

/** Runs the steps, and `check` after each. Prints the page if one fails. Closes the browser and `redis`. */
export async function runSteps(steps, page, redis, check) {
  try {
    for (const step of steps) {
      await step();
      await check?.();
      console.log(`${step.name} passed`);
    }
  } catch (error) {
    console.log((await page.locator("body").innerText()).slice(0, 4000));
    throw error;
  } finally {
    redis.disconnect();
    await browser.close();
  }
}
