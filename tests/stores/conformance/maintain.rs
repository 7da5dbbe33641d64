//! Claims about the doctor, damaged data and copies.

pub(crate) mod copy;
pub(crate) mod copy_across;
pub(crate) mod copy_again;
pub(crate) mod damage;
pub(crate) mod doctor;
