-- The file is one transaction, which commits once for each job. So this insert needs no guard against a repeat.
insert into events (order_id, event) values (:id, 'deadline');

-- A cancel can come too late. The condition on the state protects a paid order.
with closed as (
  update orders set state = 'closed' where id = :id and state = 'unpaid' returning id, product, quantity
), restocked as (
  update products set stock = stock + closed.quantity from closed where products.id = closed.product
)
insert into events (order_id, event) select id, 'closed' from closed;
