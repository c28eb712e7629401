mod notes {
    #[derive(Default)]
    pub struct Notes;

    #[ordu::child(kind = "notes", stateless)]
    impl Notes {
        fn delete(&mut self) {}

        #[ordu(stop)]
        pub fn terminate(&mut self) {}
    }

    impl Notes {
        pub fn restart(&mut self) {}
    }
}

pub fn call(notes: notes::NotesHandle) {
    drop(notes.delete());
    drop(notes.terminate());
    drop(notes.restart());
}

fn main() {}
