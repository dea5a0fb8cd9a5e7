#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::*;

fn parse(text: &str) -> NodeUrl {
    text.parse().unwrap()
}

fn tcp_address(host: &str, port: u16) -> Address {
    Address::Tcp {
        host: host.to_owned(),
        port,
        tls: None,
    }
}

#[test]
fn addresses_and_names() {
    let table = [
        (
            "redis://localhost",
            tcp_address("localhost", 6379),
            "localhost:6379",
        ),
        (
            "redis://LocalHost:7000/",
            tcp_address("localhost", 7000),
            "localhost:7000",
        ),
        (
            "valkey://10.0.0.1:1/3",
            tcp_address("10.0.0.1", 1),
            "10.0.0.1:1/3",
        ),
        ("redis://[::1]", tcp_address("::1", 6379), "[::1]:6379"),
        (
            "redis://[0:0::1]:65535/0",
            tcp_address("::1", 65535),
            "[::1]:65535",
        ),
        (
            "unix:///run/r.sock",
            Address::Unix("/run/r.sock".into()),
            "/run/r.sock",
        ),
        (
            "/a,b c%2C/d",
            Address::Unix("/a,b c,/d".into()),
            "/a,b c,/d",
        ),
        ("unix:///a%20b?db=7", Address::Unix("/a b".into()), "/a b/7"),
        // with white space, as people paste them
        (
            "localhost",
            tcp_address("localhost", 6379),
            "localhost:6379",
        ),
        (
            " my_redis:7000\n",
            tcp_address("my_redis", 7000),
            "my_redis:7000",
        ),
        (
            "10.0.0.1:7000/2",
            tcp_address("10.0.0.1", 7000),
            "10.0.0.1:7000/2",
        ),
        ("::1", tcp_address("::1", 6379), "[::1]:6379"),
        (
            "redis://fe80::a:b:c:d",
            tcp_address("fe80::a:b:c:d", 6379),
            "[fe80::a:b:c:d]:6379",
        ),
        (
            "2001:db8::",
            tcp_address("2001:db8::", 6379),
            "[2001:db8::]:6379",
        ),
        ("[::1]:7000", tcp_address("::1", 7000), "[::1]:7000"),
        ("REDIS://h", tcp_address("h", 6379), "h:6379"),
        (
            "/run/r.sock",
            Address::Unix("/run/r.sock".into()),
            "/run/r.sock",
        ),
    ];
    for (text, address, name) in table {
        let node = parse(text);
        assert_eq!(node.target(), &Target::Fixed(address), "{text}");
        assert_eq!(node.name(), name, "{text}");
        assert_eq!(node.config.credentials, None, "{text}");
    }
}

#[test]
fn credentials_are_decoded() {
    let table = [
        ("redis://:p%40ss@h", None, "p@ss"),
        ("redis://us%3Aer:p%2Fa%3Ass@h", Some("us:er"), "p/a:ss"),
        ("unix:///s?user=u%26&pass=%3F", Some("u&"), "?"),
        ("unix:///s?pass=x&user=", None, "x"),
        // without the escapes that strict URLs need
        ("redis://:a#b@h", None, "a#b"),
        ("redis://u:a/b?c=d@h:1/2", Some("u"), "a/b?c=d"),
        ("redis://u:12/34@h", Some("u"), "12/34"),
        ("redis://:p@ss:w@h", None, "p@ss:w"),
        ("redis://:100%@h", None, "100%"),
        ("redis://:100%25@h", None, "100%"),
        ("redis://:a+b==@h", None, "a+b=="),
        ("redis://u:secret://x@h", Some("u"), "secret://x"),
        ("unix:///s?pass=a+b#?c==", None, "a+b#?c=="),
    ];
    for (text, username, password) in table {
        let expected = Credentials {
            username: username.map(str::to_owned),
            password: password.to_owned(),
        };
        assert_eq!(parse(text).config.credentials, Some(expected), "{text}");
    }
    let shown = format!("{:?}", parse("redis://user:secret@h"));
    assert!(!shown.contains("secret"), "{shown}");
}

#[test]
fn bad_urls_are_named_and_passwords_are_not() {
    let table = [
        ("http://h:1", "unknown scheme `http`"),
        ("redis://u:secret@h:0", "from 1 to 65535"),
        ("redis://u:secret@h:99999", "from 1 to 65535"),
        ("redis://h:+1", "from 1 to 65535"),
        ("redis://h:", "from 1 to 65535"),
        ("redis://u:secret@h:1/x", "must be a number"),
        ("redis://h/-1", "must be a number"),
        ("redis://h/+1", "must be a number"),
        ("redis://h/1/2", "must be a number"),
        ("redis://h/4294967296", "must be a number"),
        ("redis://", "host is missing"),
        ("redis://u:secret@", "host is missing"),
        ("redis:///1", "host is missing"),
        ("redis:h", "from 1 to 65535"),
        ("redis://h?pass=secret", "unknown parameter `pass`"),
        ("redis://user@h", "a user name but no password"),
        ("redis://user:@h", "a user name but no password"),
        ("redis://h#part", "a name or an IP address"),
        ("redis://a b", "several nodes"),
        ("/a.sock,/b.sock", "several nodes"),
        ("/a.sock /b.sock", "several nodes"),
        ("unix:///a.sock, /b.sock?pass=secret", "several nodes"),
        ("redis://:secret@a:1,redis://:secret@b:2", "several nodes"),
        ("a:1 rediss://u:secret@b:2/3", "several nodes"),
        ("unix:///s?pass=secret,redis://:secret@b", "several nodes"),
        ("redis://[x]", "a name or an IP address"),
        ("redis://[::1", "in brackets, as in [::1]:6379"),
        ("::1:6379", "in brackets, as in [::1]:6379"),
        ("redis://::1:6379", "in brackets, as in [::1]:6379"),
        ("2001:db8:0:0:0:0:0:1:6379", "in brackets, as in [::1]:6379"),
        ("redis://:%ff@h", "write `%` itself as %25"),
        ("unix://", "path is missing"),
        ("unix:///", "path is missing"),
        ("unix:///dir/", "path is missing"),
        ("unix://run/sock", "must be absolute"),
        ("unix:///s?db=", "must be a number"),
        ("unix:///s?db=1&db=2", "names the database twice"),
        ("redis://h/0?db=1", "names the database twice"),
        ("redis://h?db=1&db=2", "names the database twice"),
        ("unix:///s?passwd=secret", "unknown parameter `passwd`"),
        ("unix:///s?pass=a&secret", "write `&` in a password as %26"),
        (
            "unix:///s?pass=a&b@secret",
            "write `&` in a password as %26",
        ),
        ("unix:///s?pass=p@secret&db=x", "must be a number"),
        (
            "redis+sentinel://a:1/orders?sentinel_password=abc@secret",
            "write `@` in a query as %40",
        ),
        (
            "redis+sentinel://:pw@a/orders?sentinel_password=abc&secret",
            "write `&` in a password as %26",
        ),
        ("redis://:pa/secret", "from 1 to 65535"),
        ("redis:///secret@", "a user name but no password"),
        ("redis:///u:secret@h?ssl=1", "unknown parameter `ssl`"),
        (
            "redis+sentinel://a/orders&sentinel_password=secret",
            "write `?` before",
        ),
        ("redis://h&password=secret", "a name or an IP address"),
        ("unix:///run/r.sock&pass=secret", "write `?` before"),
        ("unix:///s?db=1?pass=secret", "must be a number"),
        ("redis://h/0&password=secret", "must be a number"),
        (
            "unix:///s?pass=abc&secret=",
            "write `&` in a password as %26",
        ),
        ("secret@redis://host", "must begin with its scheme"),
        (
            "redis://h:1?password=sec@secret",
            "write `@` in a query as %40",
        ),
        (
            "redis://h:1?db=1&password=sec@secret",
            "write `@` in a query as %40",
        ),
        (
            "redis://h:1&password=sec@secret",
            "write `@` in a query as %40",
        ),
        ("redis://:pa?secret", "from 1 to 65535"),
        ("unix:///s?user=u", "a user name but no password"),
        ("", "host is missing"),
        // a list has cut a password in two at its comma
        ("redis://:secret", "from 1 to 65535"),
        ("redis://user:secret", "from 1 to 65535"),
    ];
    assert_refused(&table);
}

#[test]
fn mistyped_separators_do_not_show_the_password() {
    assert_refused(&[
        ("unix:///a.sock,redis://:secret@b", "several nodes"),
        ("unix:///a.sock&password=secret", "write `?` before"),
        ("unix:///a.sock;pass=secret", "write `?` before"),
        ("redis://h?secret", "unknown parameter"),
        ("redis://h?secret==", "unknown parameter"),
        ("redis://h?resp3=secret", "unknown parameter `resp3`"),
        ("redis+sentinel://a/b?sentinel_password:secret==", "unknown"),
        ("redis://secret%40h:1", "a name or an IP address"),
        ("/u:secret@h:1", "must begin with its scheme"),
        ("//:secret@h:1", "must begin with its scheme"),
        ("rediss:u:secret@h", "must begin with its scheme"),
        ("redis://h -a secret", "several nodes"),
        ("-a", "a name or an IP address"),
        ("password=secret:x", "from 1 to 65535"),
        ("redis://[::1]:1:secret", "from 1 to 65535"),
        ("redis://h/0#secret", "must be a number"),
    ]);
    "unix:///run/bypass=1/a.sock".parse::<NodeUrl>().unwrap();
}

/// Each text that differs from `url` by one typo: a character is missing, or a punctuation mark is added or replaces one.
#[cfg(feature = "tls")]
fn typos(url: &str) -> impl Iterator<Item = String> {
    url.char_indices().flat_map(|(at, _)| {
        let (before, rest) = url.split_at(at);
        let (_, after) = rest.split_at(1);
        (' '..='~')
            .filter(|it| !it.is_alphanumeric())
            .flat_map(move |it| [rest, after].map(|end| format!("{before}{it}{end}")))
            .chain([format!("{before}{after}")])
    })
}

#[test]
#[cfg(feature = "tls")]
fn no_typo_shows_the_password_or_sends_it_without_tls() {
    let is_harmful = |text: &String| match text.parse::<NodeUrl>() {
        Ok(NodeUrl { config, .. }) => {
            let asks_for_tls =
                !matches!(split_scheme(text), ("redis" | "redis+sentinel", rest) if rest != text);
            config.name.contains("secret") || asks_for_tls && !config.tls
        }
        Err(error) => format!("{error} {error:?}").contains("secret"),
    };
    let urls = [
        "rediss://user:secret@host:1/2",
        "rediss://:secret@[::1]",
        "rediss+sentinel://:secret@a/orders?sentinel=b&sentinel_password=secret",
    ];
    let harmful: Vec<_> = urls
        .into_iter()
        .flat_map(typos)
        .filter(is_harmful)
        .collect();
    assert!(harmful.is_empty(), "{}: {harmful:#?}", harmful.len());
}

/// Each URL has an error with these words, and without the word `secret`.
fn assert_refused(table: &[(&str, &str)]) {
    for (text, expected) in table {
        let error = text.parse::<NodeUrl>().unwrap_err();
        let shown = error.to_string();
        assert!(shown.contains(expected), "{text}: {shown}");
        assert!(
            !shown.contains("secret") && !shown.contains("cret@"),
            "{shown}"
        );
        assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        assert!(shown.starts_with(&redacted(text)), "{shown}");
    }
}

#[test]
fn secrets_are_hidden_and_the_rest_is_kept() {
    let table = [
        ("redis://a:6379/1", "redis://a:6379/1"),
        ("redis://user:secret@a:6379", "redis://***@a:6379"),
        ("redis://:se/c@r?et@a:6379", "redis://***@a:6379"),
        ("user:secret@a:6379", "***@a:6379"),
        (
            "unix:///s?db=1&user=u&pass=secret",
            "unix:///s?db=1&user=***&pass=***",
        ),
        ("unix:///s?pass=", "unix:///s?pass="),
        ("/run/redis@1/s?pass=a@b", "/run/redis@1/s?pass=***"),
        ("unix:///s?pass=a&b", "unix:///s?pass=***&***"),
        ("redis://:pass", "redis://:***"),
        ("redis://user:pass", "redis://user:***"),
        ("redis://:12", "redis://:***"),
        ("a:b://c@h", "***@h"),
        ("redis://${HOST}:1", "redis://${HOST}:1"),
        ("fe80::ab", "fe80::ab"),
        ("[::1]:7", "[::1]:7"),
        ("a\u{1b}[2J", "***"),
        ("", ""),
    ];
    for (url, shown) in table {
        assert_eq!(redacted(url), shown);
    }
}

#[test]
fn one_sentinel_or_several() {
    let node: NodeUrl = "redis+sentinel://a/orders".parse().unwrap();
    let sentinels = Sentinels {
        name: "orders".to_owned(),
        sentinels: vec![tcp_address("a", 26379)],
        credentials: None,
        tls: None,
    };
    assert_eq!(*node.target(), Target::Watched(Arc::new(sentinels)));
    assert_eq!(node.name(), "orders@a:26379");
    // such as a variable that is not set
    let unset: NodeUrl = "redis+sentinel://a/orders?sentinel_user=&sentinel_password="
        .parse()
        .unwrap();
    assert_eq!(unset.target(), node.target());
    let text = "redis+sentinel://bob:s%40@a:1/my%20db/3?sentinel=b:2&sentinel=[::1]";
    let text = format!("{text}&sentinel_user=eve&sentinel_password=p%26");
    assert!(!redacted(&text).contains("p%26"));
    let node: NodeUrl = text.parse().unwrap();
    let sentinels = Sentinels {
        name: "my db".to_owned(),
        sentinels: vec![
            tcp_address("a", 1),
            tcp_address("b", 2),
            tcp_address("::1", 26379),
        ],
        credentials: Some(Credentials {
            username: Some("eve".to_owned()),
            password: "p&".to_owned(),
        }),
        tls: None,
    };
    assert_eq!(*node.target(), Target::Watched(Arc::new(sentinels)));
    assert_eq!(node.name(), "my db@a:1/3");
    let config = node.into_config();
    assert_eq!(config.database, 3);
    let credentials = config.credentials.unwrap();
    assert_eq!(credentials.username.as_deref(), Some("bob"));
    assert_eq!(credentials.password, "s@");
}

#[test]
fn what_is_wrong_is_named() {
    for (text, words) in [
        ("redis+sentinel://a", "the primary's name is missing"),
        ("redis+sentinel:///orders", "the host is missing"),
        ("redis+sentinel://a:0/orders", "from 1 to 65535"),
        ("redis+sentinel://a/orders/x", "must be a number"),
        ("redis+sentinel://a/orders?db=1", "unknown parameter `db`"),
        (
            "redis+sentinel://a/orders?sentinel_user=eve",
            "add sentinel_password=",
        ),
        (
            "redis+sentinel://a/orders?sentinel_password=x&db=1",
            "unknown parameter `db`",
        ),
        ("redis+sentinel://a:1,b:2/orders", "?sentinel=B&sentinel=C"),
        (
            "redis+sentinel://a/orders?sentinel=b,c",
            "?sentinel=B&sentinel=C",
        ),
        ("a:1,b:2", "several nodes"),
        ("redis://a:1 redis://b:2/3", "several nodes"),
        (
            "redis+sentinel://a/orders?sentinel=b/c",
            "the host must be a name",
        ),
    ] {
        let error = text.parse::<NodeUrl>().unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

/// Each of these was read as one node without TLS, or with the other URLs in its password.
#[test]
fn a_url_never_becomes_a_user_name_or_a_password() {
    for (text, words) in [
        ("eu=rediss://:s3cret@a", "must begin with its scheme"),
        ("\"rediss://:s3cret@a", "must begin with its scheme"),
        ("rediss:/:s3cret@a", "must begin with its scheme"),
        ("REDISS//:s3cret@a", "must begin with its scheme"),
        ("redis://:s3cret@a;redis://:s3cret@b", "several nodes"),
        ("redis://:s3cret@a\nredis://:s3cret@b", "several nodes"),
        ("redis://:s3cret@a,b=redis://:s3cret@b", "several nodes"),
    ] {
        let error = text.parse::<NodeUrl>().unwrap_err().to_string();
        assert!(
            error.contains(words) && !error.contains("s3cret"),
            "{error}"
        );
    }
    for text in [
        "redis:6379",
        "redis/2",
        "/run//redis@6379/r.sock?pass=a:b@c",
        "redis:s3cret@a",
        "redisson:/s3cret@a",
        "redis://:a;b,c@a",
    ] {
        text.parse::<NodeUrl>().unwrap();
    }
}
