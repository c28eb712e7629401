#[ordu::process(kind = "cart")]
struct Cart;

#[ordu::process]
impl Cart {}

#[ordu::process(kind = "cart")]
impl Cart {
    fn borrows(&self, _item: &str) {}
}

#[ordu::process(kind = "cart")]
impl Cart {
    fn consumes(self) {}
}

#[ordu::process(kind = "cart")]
impl Cart {
    #[ordu(begin)]
    fn begin(&self) {}
}

#[ordu::process(kind = "cart")]
impl Cart {
    #[ordu(merge)]
    fn merge(&mut self) {}
}

#[ordu::process(kind = "cart", stateless)]
impl Cart {}

#[ordu::process(kind = "cart")]
impl Cart {
    fn as_handle(&self) {}
}

fn main() {}
