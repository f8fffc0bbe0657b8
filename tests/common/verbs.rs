//! Every vipctl command that calls a member. A running cluster either refuses these arguments or comes to no harm from
//! them. That matters because a frozen member still reads the queued requests when it resumes.

pub const TO_A_MEMBER: [&[&str]; 20] = [
    &["status"],
    &["routes"],
    &["transfer-leader"],
    &["drain", "az-x"],
    &["undrain", "az-x"],
    &["pause"],
    &["resume"],
    &["rebalance"],
    &["history"],
    &["drill"],
    &["doctor"],
    &["rescue"],
    &["iam-policy"],
    &["in-service"],
    &["await-termination"],
    &["member", "list"],
    &["member", "add", "az-x", "--peer", "10.0.9.10:7400"],
    &["member", "promote", "az-x"],
    &["member", "remove", "az-x"],
    &["member", "replace", "az-x", "az-y", "--peer", "10.0.9.10:7400"],
];
