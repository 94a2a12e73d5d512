# Changelog: **Return errors from jobs directly.**
error='Box<dyn std::error::Error + Send + Sync>'
edit "/^async fn send_invoices/,/^}/ {
    s|term: Term) {|term: Term) -> Result<(), $error> {|
    /fail_on_error/d
    /^    })$/d
    /^    \.await;$/d
}" anchors/examples/orders/app.rs docs/service.md
edit "/^async fn run_mailer/,/^}/ {
    s/|term| {$/async |term| -> Result<(), $error> {/
    /fail_on_error/d
    /^        })$/d
}" docs/jobs.md
edit '/^async fn coordinate/,/^}/ {
    s/|term| async move {/async |term| -> Result<(), Error> {/
    s/^        \.await?$/        .await/
}' docs/recipes.md
