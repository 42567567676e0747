"""The database of the scenarios at size: many tables, a few of them large, and many clients that update them."""

from collections.abc import Iterator

from .job import Environment

TABLES, CONNECTIONS, UPDATES_PER_SECOND = 2000, 500, 50
LARGE_TABLES, LARGE_SHARE = 10, 0.9
PAGES_PER_GIB = 2**30 // 8192
BATCH = 100
PARAMETERS = {"max_connections": CONNECTIONS + 50, "shared_buffers": "1GB"}
# With this fill factor and width, each row takes a page. The files have their full size, and cost little WAL and CPU.
CREATE = """create table t{number} (id int primary key, updates int default 0, filler text default repeat('x', 400))
    with (fillfactor = 10); copy t{number} (id) from program 'seq {rows}' with (freeze);"""
DIRTY_PAGES = "update t1 set updates = updates + 1"
CLIENTS = "select count(*) from pg_stat_activity where application_name = 'pgbench'"


def rows(table: int, size_gib: float) -> int:
    share = LARGE_SHARE / LARGE_TABLES if table < LARGE_TABLES else (1 - LARGE_SHARE) / (TABLES - LARGE_TABLES)
    return max(1, int(size_gib * PAGES_PER_GIB * share))


def creations(size_gib: float) -> Iterator[str]:
    """Each is one transaction."""
    small = (range(first, min(first + BATCH, TABLES)) for first in range(LARGE_TABLES, TABLES, BATCH))
    for batch in [*([number] for number in range(LARGE_TABLES)), *small]:
        yield "".join(CREATE.format(number=number, rows=rows(number, size_gib)) for number in batch)


def parameter_edits() -> dict[str, str]:
    """Puts PARAMETERS into the files of `tamada init`."""
    return {" parameters: {": " parameters: {" + "".join(f"{name}: {value}, " for name, value in PARAMETERS.items())}


def pgbench_options(env: Environment) -> list[str]:
    script = f"\\set n random(0, {TABLES - 1})\nupdate t:n set updates = updates + 1 where id = 1"
    return [f"--file={env.write('update.sql', script)}", f"--rate={UPDATES_PER_SECOND}"]
