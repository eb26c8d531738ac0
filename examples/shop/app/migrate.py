"""Applies each new file of the folder migrations, in the order of the names."""

from pathlib import Path

from database import connect

with connect(timeout=None) as db:
    # One transaction: if a file fails, the database stays as it was.
    db.run("begin")
    db.run("create table if not exists migrations (name text primary key)")
    applied = {name for (name,) in db.run("select name from migrations")}
    for file in sorted(Path("migrations").glob("*.sql")):
        if file.name in applied:
            continue
        print("applying", file.name)
        db.run(file.read_text())
        db.run("insert into migrations values (:name)", name=file.name)
    db.run("commit")
print("the database is up to date")
