create table products (
    name text primary key,
    price numeric(8, 2) not null
);

create table orders (
    id bigint generated always as identity primary key,
    customer text not null,
    product text not null references products,
    price numeric(8, 2) not null -- at the time of the order
);

insert into products values ('oar', 39.00), ('rope', 12.50), ('sail', 480.00);
