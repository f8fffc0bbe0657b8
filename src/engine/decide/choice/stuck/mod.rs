//! What an owner does that cannot correct a route, for example because it cannot call EC2. It finds the routes whose
//! clients get no service ([`stranded`]), and lets another member try ([`turns`]).

pub(crate) mod stranded;
pub(crate) mod turns;
