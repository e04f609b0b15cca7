"""Uses the registry on the port in the first argument through py-eureka-client."""

import asyncio
import logging
import sys

from py_eureka_client import eureka_basic, logger
from py_eureka_client.eureka_client import EurekaClient

SERVER = f"http://127.0.0.1:{sys.argv[1]}/eureka"


class FullFetches(logging.Handler):
    """Counts the client's requests for the whole registry, which it repeats if a delta's hash is wrong."""

    count = 0

    def emit(self, record):
        FullFetches.count += f"GET {SERVER}/apps/ " in record.getMessage()


def client(name, interval=1, **options):
    return EurekaClient(
        eureka_server=SERVER,
        app_name=name,
        instance_host="127.0.0.1",
        instance_ip="127.0.0.1",
        renewal_interval_in_secs=interval,
        **options,
    )


async def until(what, condition):
    for _ in range(600):
        if condition():
            return
        await asyncio.sleep(0.1)
    raise TimeoutError(what)


async def main():
    # The 404 that asks it to register again is logged as a warning, on stdout.
    logger.set_level("ERROR")
    logging.getLogger("httpx").setLevel(logging.INFO)
    logging.getLogger("httpx").addHandler(FullFetches())
    consumer = client("consumer", instance_port=1)
    await consumer.start()

    def seen():
        return consumer.applications.get_application("ORDERS").instances

    metadata = {"note": "<a & b>", "management.port": "2"}
    orders = client("orders", instance_port=2, metadata=metadata, should_discover=False)
    await orders.start()
    await until("the instance arrives", seen)
    # This client ignores an application that is new in a delta, and has fetched everything to get it.
    full_fetches = FullFetches.count
    assert full_fetches > 0
    instance = seen()[0]
    assert (instance.status, instance.port.port, instance.metadata["note"]) == ("UP", 2, "<a & b>")

    await orders.status_update("OUT_OF_SERVICE")
    await until("the override arrives", lambda: seen()[0].status == "OUT_OF_SERVICE")
    await orders.delete_status_override()
    await until("the client registers again", lambda: seen()[0].status == "UP")
    assert (await eureka_basic.get_application(SERVER, "orders")).name == "ORDERS"
    assert len((await eureka_basic.get_vip(SERVER, "orders")).applications) == 1

    # A client that has sent a heartbeat keeps sending them after `stop`, and so registers again.
    brief = client("orders", interval=3600, instance_port=3, should_discover=False)
    await brief.start()
    await until("a second instance arrives", lambda: len(seen()) == 2)
    await brief.stop()
    await until("it leaves", lambda: len(seen()) == 1)
    assert FullFetches.count == full_fetches, "every delta had the right hash"
    print("all is as a Eureka client expects")


asyncio.run(main())
