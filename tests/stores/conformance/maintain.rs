//! Claims about the doctor, damaged data and copies.

pub mod copy;
pub mod copy_again;
pub mod damage;
pub mod doctor;
