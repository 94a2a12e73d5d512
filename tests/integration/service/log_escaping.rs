//! Text from outside in the records of a member's log.

use quorate::Member;
use testkit::log::LogCapture;

#[test]
fn a_path_and_an_error_reach_the_logger_escaped() {
    let log = LogCapture::default();
    let member = Member::standalone().logger(log.logger()).start().unwrap();
    member.lead_blocking("/a\u{202e}b", |_| Err::<(), _>("one\ntwo")).unwrap_err();
    let text = log.text();
    assert!(text.contains(r"/a\u{202e}b") && text.contains(r"one\ntwo"), "{text}");
    assert!(!text.contains('\u{202e}'), "{text}");
}
