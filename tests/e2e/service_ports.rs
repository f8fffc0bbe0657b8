//! What `doctor` says about the ports of the service and of vipd.
