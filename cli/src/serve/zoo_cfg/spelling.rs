//! Recognizes a key in another spelling: in another case, with other separators, or as the Java
//! option `-Dzookeeper.KEY`.

/// Returns the names that a line sets: its key, and those of any Java options in its value.
pub(super) fn names<'a>(key: &'a str, value: &'a str) -> impl Iterator<Item = &'a str> {
    let words = value.split(|letter: char| letter.is_whitespace() || "\"'".contains(letter));
    let options = words.filter(|word| word.starts_with("-D"));
    let names = options.map(|option| option.split_once('=').map_or(option, |(name, _)| name));
    [key].into_iter().chain(names)
}

/// Returns whether `name` is a spelling of `key`. A `key` that ends in a dot is a prefix.
pub(super) fn matches(name: &str, key: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("-d").unwrap_or(&name);
    let name = name.strip_prefix("zookeeper.").unwrap_or(name);
    let key = key.to_ascii_lowercase();
    if key.ends_with('.') {
        return name.starts_with(&key);
    }
    name.replace(SEPARATORS, "") == key.replace(SEPARATORS, "")
}

const SEPARATORS: [char; 3] = ['.', '_', '-'];
