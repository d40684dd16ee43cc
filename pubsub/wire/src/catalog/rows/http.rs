//! The rows of `http.*`.
//!
//! A request can reach services that trust the host, such as a cloud's metadata service. No
//! parameter is therefore declared.

use crate::catalog::{Entry, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[Entry {
    name: "http.query",
    parameters: parameters!(
        "url, method='GET', params: any=None, data: any=None, data_file=None, \
         header_dict: any=None, header_list: any=None, header_file=None, username=None, \
         password=None, auth: any=None, decode=False, decode_type='auto', status=False, \
         headers=False, text=False, test=False, backend='tornado', ca_bundle=None, \
         verify_ssl=True, agent=None, hide_fields: any=None, raise_error=True"
    ),
    runner: Runner::Module,
    flags: &[],
}];
