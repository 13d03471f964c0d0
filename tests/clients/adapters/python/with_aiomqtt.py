"""Adapter for aiomqtt, which leaves it to the application to connect again."""

import asyncio
import sys

import aiomqtt
from paho_session import client_options, connect_options
from protocol import TOPIC, Job, say

RECONNECT_S = 1
# The library warns of more calls at once.
PUBLISHING_TASKS = 10


async def publish(client: aiomqtt.Client, job: Job, waiting: asyncio.Queue) -> None:
    while True:
        payload = await waiting.get()
        outcome = "failed"
        try:
            await client.publish(TOPIC, payload, job.qos)
            outcome = "acked"
        finally:
            say(f"{outcome} {payload}")


async def stay_connected(job: Job, waiting: asyncio.Queue) -> None:
    options = client_options(job, aiomqtt.ProtocolVersion.V5) | connect_options(job)
    client = aiomqtt.Client(job.host, job.port, identifier=job.role, **options)
    must_subscribe = job.subscribes
    while True:
        try:
            async with client, asyncio.TaskGroup() as tasks:
                say("connected")
                if must_subscribe:
                    await client.subscribe(job.filter, job.qos)
                    must_subscribe = False
                    say("subscribed")
                for _ in range(PUBLISHING_TASKS):
                    tasks.create_task(publish(client, job, waiting))
                async for message in client.messages:
                    say(f"got {message.payload.decode()}")
        except* aiomqtt.MqttError as errors:
            print(errors.exceptions[0], file=sys.stderr)
        await asyncio.sleep(RECONNECT_S)


async def main() -> None:
    lines, waiting = asyncio.StreamReader(), asyncio.Queue()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        connection = tasks.create_task(stay_connected(Job.from_arguments(), waiting))
        async for line in lines:
            waiting.put_nowait(line.decode().strip())
        connection.cancel()


if __name__ == "__main__":
    asyncio.run(main())
