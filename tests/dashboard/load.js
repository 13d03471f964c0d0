// The clients of the test, in a process of their own. Usage: load.js PORT PORT PORT

import { setTimeout as sleep } from "node:timers/promises";
import { attempt, publish, subscribe } from "./mqtt.js";
import { CROWD, HOSTILE, HOSTILE_USER, QUOTA, RESTLESS, WANTED } from "./names.js";

const CONNECTING_AT_ONCE = 100;
const ports = process.argv.slice(2).map(Number);

/** A busy node may refuse a client for the moment. */
async function join(port, id, options) {
  for (;;) {
    const socket = await attempt(port, id, options);
    if (socket) return socket;
    await sleep(200);
  }
}

async function crowd() {
  let next = 0;
  const connectSome = async () => {
    while (next < CROWD) {
      const number = next++;
      const id = `sensor-${String(number).padStart(5, "0")}`;
      if (id === WANTED) continue;
      const socket = await join(ports[number % ports.length], id);
      if (number % 500 === 0)
        setInterval(() => socket.write(publish(`plant/${number}/temperature`, `${20 + (Date.now() % 50) / 10}`)), 200);
      if (number === 1) socket.write(subscribe("plant/#"));
    }
  };
  await Promise.all(Array.from({ length: CONNECTING_AT_ONCE }, connectSome));
}

async function characters() {
  const wanted = await join(ports[1], WANTED, { isPersistent: true });
  wanted.write(subscribe("orders/7731", 1));
  for (const room of ["hall", "roof", "yard"])
    wanted.write(publish(`config/${room}/limits`, `{"room":"${room}","max":30}`, true));
  setInterval(() => wanted.write(publish("plant/7731/pressure", "1013 hPa")), 500);
  for (let number = 0; number < QUOTA; number++) await join(ports[0], `meter-${number}`, { user: "acme/meter" });
  for (let number = 0; number < 40; number++) await join(ports[0], `truck-${number}`, { user: "globex/truck" });
  setInterval(() => attempt(ports[0], "meter-extra", { user: "acme/meter" }), 3_000);
  setInterval(async () => (await attempt(ports[0], RESTLESS))?.end(), 700);
}

async function hostile() {
  for (const [name] of HOSTILE) {
    await attempt(ports[0], name, { user: HOSTILE_USER, password: "wrong" });
    const socket = await join(ports[0], name, { user: HOSTILE_USER, isPersistent: true });
    socket.write(Buffer.concat([subscribe(`odd/${name}`), publish(`odd/${name}`, name, true)]));
    setInterval(() => socket.write(publish(`odd/${name}`, name)), 1_000);
  }
}

process.on("disconnect", () => process.exit());
// Beside the crowd, a client with a wrong password could be refused for another cause.
await Promise.all([characters(), hostile()]);
await crowd();
process.send?.("ready");
