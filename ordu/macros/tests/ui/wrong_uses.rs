#[ordu::child(kind = "cart")]
struct Cart;

#[derive(Default)]
struct Borrower;

#[ordu::child(kind = "cart", stateless)]
impl Borrower {
    fn borrows(&self, _item: &str) {}
}

#[ordu::child(kind = "cart")]
impl Cart {
    fn consumes(self) {}
}

#[ordu::child(kind = "cart")]
impl Cart {
    #[ordu(begin)]
    fn begin(&self) {}
}

#[ordu::child(kind = "cart")]
impl Cart {
    #[ordu(merge)]
    fn merge(&mut self) {}
}

#[ordu::child(kind = "cart", stateless)]
impl Cart {}

#[ordu::child(kind = "cart")]
impl Cart {
    fn as_handle(&self) {}
}

fn main() {}
