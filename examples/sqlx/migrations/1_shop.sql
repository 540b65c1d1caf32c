CREATE TABLE products (id bigserial PRIMARY KEY, name text NOT NULL, cents int8 NOT NULL);
CREATE TABLE orders (id bigserial PRIMARY KEY, product_id int8 NOT NULL REFERENCES products, cents int8 NOT NULL);
CREATE TABLE invoices (id bigserial PRIMARY KEY, order_id int8 NOT NULL REFERENCES orders);

INSERT INTO products (name, cents) VALUES ('tea', 400);
