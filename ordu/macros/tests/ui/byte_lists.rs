#![deny(deprecated)]

use ordu::internal::serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "ordu::internal::serde")]
struct Album {
    photos: ordu::Log<Vec<u8>>,
}

#[ordu::entity(kind = "album")]
impl Album {
    fn add(&mut self, photo: Vec<u8>) {
        self.photos.append(photo);
    }

    fn photos(&self) -> &ordu::Log<Vec<u8>> {
        &self.photos
    }

    #[allow(deprecated)]
    fn rate(&self, stars: Vec<u8>) -> usize {
        stars.len()
    }

    fn resize(&self, photo: ordu::Blob, widths: Vec<u16>) -> usize {
        photo.len() + widths.len()
    }
}

fn main() {}
