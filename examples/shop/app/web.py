"""A shop that lists its products and takes orders.

Each request opens its own connection, so the shop works again as soon as its database does.
"""

from flask import Flask, abort, redirect, render_template, request
from pg8000.exceptions import DatabaseError, InterfaceError

from database import connect

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 4096


@app.get("/")
def index():
    with connect(timeout=5) as db:
        products = db.run("select name, price from products order by name")
        orders = db.run("select id, customer, product, price from orders order by id desc limit 20")
    return render_template("index.html", products=products, orders=orders)


@app.get("/orders")
def list_orders():
    with connect(timeout=5) as db:
        orders = db.run("select id, customer, product, price from orders order by id")
    lines = [f"{number}: {product} for {customer}, {price}\n" for number, customer, product, price in orders]
    return "".join(lines), {"Content-Type": "text/plain; charset=utf-8"}


@app.post("/orders")
def take_order():
    customer = field("customer")
    product = field("product")
    with connect(timeout=5) as db:
        created = db.run(
            """insert into orders (customer, product, price)
               select :customer, name, price from products where name = :product
               returning id""",
            customer=customer,
            product=product,
        )
    if not created:
        abort(400, "The shop has no such product.")
    response = redirect("/", 303)
    response.content_type = "text/plain"
    response.data = f"Order {created[0][0]} is taken.\n"
    return response


@app.errorhandler(DatabaseError)
@app.errorhandler(InterfaceError)
@app.errorhandler(OSError)
def database_failed(error):
    app.logger.error("the database has failed: %s", error)
    return "The database is not available.\n", 503


def field(name):
    text = request.form.get(name, "").strip()
    if not 1 <= len(text) <= 80 or not text.isprintable():
        abort(400, f"The field {name} needs 1 to 80 printable characters.")
    return text
