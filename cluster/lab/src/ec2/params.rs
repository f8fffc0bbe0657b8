//! The query protocol's parameters: `Action=...&RouteTableId.1=...`, form-encoded.

use std::collections::BTreeMap;

use super::Refusal;

/// One request's parameters.
#[derive(Clone, Debug, Default)]
pub struct Params(BTreeMap<String, String>);

impl Params {
    /// Decodes `a=b&c=d`. Later values win, and broken escapes stay as they are.
    pub fn parse(form: &str) -> Self {
        Self(form_urlencoded::parse(form.as_bytes()).into_owned().collect())
    }

    /// Returns the names of the action's own parameters without suffixes, such as `Filter` for `Filter.1.Name`. A name
    /// may occur more than once.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let common = ["Action", "Version"];
        let names = self.0.keys().filter_map(|key| key.split('.').next());
        names.filter(move |name| !common.contains(name) && !name.starts_with("X-Amz-"))
    }

    /// A value, if it exists and is not empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// A value that the request must have.
    pub fn require(&self, key: &'static str) -> Result<&str, Refusal> {
        self.get(key).ok_or(Refusal::Missing(key))
    }

    /// Returns the values of `KEY.1`, `KEY.2` and so on, in order.
    pub fn list(&self, key: &str) -> Vec<&str> {
        (1..).map_while(|n| self.get(&format!("{key}.{n}"))).collect()
    }

    /// Returns each `Filter.N.Name` with the values of its `Filter.N.Value.M`.
    pub fn filters(&self) -> Vec<(&str, Vec<&str>)> {
        (1..)
            .map_while(|n| {
                let name = self.get(&format!("Filter.{n}.Name"))?;
                Some((name, self.list(&format!("Filter.{n}.Value"))))
            })
            .collect()
    }

    /// Returns true if the value is `true`, ignoring case.
    pub fn flag(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sdk_parameters_are_decoded() {
        let p = Params::parse(
            "Action=DescribeRouteTables&RouteTableId.1=rtb-0a&RouteTableId.2=rtb-0b&DestinationCidrBlock=192.168.77.10%2F32\
             &Filter.1.Name=tag%3Avipd%3Acluster&Filter.1.Value.1=edge&Filter.1.Value.2=other+one&DryRun=True&Broken=%zz%4",
        );
        assert_eq!(p.get("Action"), Some("DescribeRouteTables"));
        assert_eq!(p.list("RouteTableId"), ["rtb-0a", "rtb-0b"]);
        assert_eq!(p.get("DestinationCidrBlock"), Some("192.168.77.10/32"));
        assert_eq!(p.filters(), [("tag:vipd:cluster", vec!["edge", "other one"])]);
        assert!(p.flag("DryRun"));
        assert_eq!(p.get("Broken"), Some("%zz%4"));
        assert_eq!(p.require("NetworkInterfaceId"), Err(Refusal::Missing("NetworkInterfaceId")));
    }
}
