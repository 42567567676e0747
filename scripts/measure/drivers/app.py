"""An application on a Python driver with its default settings: `app.py URL FUNCTION DRIVER`.

It prints `ready`, and then reads lines of `NUMBER SECONDS`. For each it calls the SQL function with those two arguments,
concurrently and without a retry, and prints `NUMBER ok` or `NUMBER MESSAGE`. App.java and app.js do the same.
"""

# The drivers are installed for the benchmark, and not for the linters.
# mypy: disable-error-code="import-not-found"

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

Call = Callable[[int, int], None]
# More than the benchmark keeps open. A thread is started only if none is idle.
THREADS = 100


def say(line: str) -> None:
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


@contextmanager
def reported(number: int) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # noqa: BLE001 - each driver has its own classes, and all reach the application
        say(f"{number} {type(error).__name__}: {' '.join(str(error).split())}")
    else:
        say(f"{number} ok")


def with_psycopg(url: str, statement: str) -> Call:
    from psycopg_pool import ConnectionPool

    pool = ConnectionPool(url, open=True)
    pool.wait()

    def call(*arguments: int) -> None:
        with pool.connection() as connection:
            connection.execute(statement, arguments)

    return call


def with_sqlalchemy(url: str, statement: str) -> Call:
    from sqlalchemy import create_engine

    engine = create_engine(url)

    def call(*arguments: int) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql(statement, arguments)

    return call


def with_django(url: str, statement: str) -> Call:
    import django
    from django.conf import settings
    from django.core import signals
    from django.db import connection
    from psycopg.conninfo import conninfo_to_dict

    options = conninfo_to_dict(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    # The time zone is that of `django-admin startproject`.
    settings.configure(DATABASES={"default": database}, TIME_ZONE="UTC")
    django.setup()

    def call(*arguments: int) -> None:
        signals.request_started.send(None)
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement, arguments)
        finally:
            signals.request_finished.send(None)

    return call


def serve_in_threads(call: Call) -> None:
    def handle(number: int, seconds: int) -> None:
        with reported(number):
            call(number, seconds)

    say("ready")
    with ThreadPoolExecutor(THREADS) as threads:
        for line in sys.stdin:
            threads.submit(handle, *map(int, line.split()))


async def serve_with_asyncpg(url: str, statement: str) -> None:
    import asyncpg

    pool = await asyncpg.create_pool(url)

    async def handle(number: int, seconds: int) -> None:
        with reported(number):
            await pool.execute(statement, number, seconds)

    say("ready")
    async with asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(handle(*map(int, line.split())))


if __name__ == "__main__":
    url, function, driver = sys.argv[1:]
    if driver == "asyncpg":
        asyncio.run(serve_with_asyncpg(url, f"select {function}($1, $2)"))
    else:
        connect = {"psycopg": with_psycopg, "sqlalchemy": with_sqlalchemy, "django": with_django}[driver]
        serve_in_threads(connect(url, f"select {function}(%s, %s)"))
