//! Maps the path of a request to a route.

/// Lengths of a store path hash and of a NAR hash in Nix's base 32.
pub(super) const HASH_DIGITS: usize = 32;
const NAR_HASH_DIGITS: usize = 52;
const BASE32: &[u8] = b"0123456789abcdfghijklmnpqrsvwxyz";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    /// The kind of store.
    CacheInfo,
    /// The narinfo of the store path with this hash.
    NarInfo(String),
    /// A NAR, at the URL that its narinfo gives.
    Nar { hash: String, nar_hash: String },
    /// The URL path matches no route of the binary cache.
    Other,
}

impl Route {
    pub(super) fn of(path: &str) -> Self {
        let parsed = match path.strip_prefix('/') {
            Some("nix-cache-info") => Some(Self::CacheInfo),
            Some(name) => narinfo(name).or_else(|| nar(name)),
            None => None,
        };
        parsed.unwrap_or(Self::Other)
    }
}

fn narinfo(name: &str) -> Option<Route> {
    let hash = name.strip_suffix(".narinfo")?;
    is_base32(hash, HASH_DIGITS).then(|| Route::NarInfo(hash.to_owned()))
}

fn nar(name: &str) -> Option<Route> {
    let (hash, nar_hash) = name.strip_circumfix("nar/", ".nar")?.split_once('-')?;
    let good = is_base32(hash, HASH_DIGITS) && is_base32(nar_hash, NAR_HASH_DIGITS);
    good.then(|| Route::Nar { hash: hash.to_owned(), nar_hash: nar_hash.to_owned() })
}

fn is_base32(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| BASE32.contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_routes_exist() {
        let hash = "7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm".to_owned();
        let nar_hash = "0mdqa9w1p6cmli6976v4wi0sw9r4p5prkj7lzfd1877wk11c9c73".to_owned();
        assert_eq!(Route::of("/nix-cache-info"), Route::CacheInfo);
        assert_eq!(Route::of(&format!("/{hash}.narinfo")), Route::NarInfo(hash.clone()));
        let nar = Route::Nar { hash: hash.clone(), nar_hash: nar_hash.clone() };
        assert_eq!(Route::of(&format!("/nar/{hash}-{nar_hash}.nar")), nar);
        for other in [
            "",
            "/",
            "/nix-cache-info/",
            "/../etc/passwd",
            "/eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee.narinfo",
            "/nar/../../x.nar",
            &format!("/{hash}.ls"),
            &format!("/{hash}x.narinfo"),
            &format!("/nar/{hash}.nar"),
            &format!("/nar/{nar_hash}-{hash}.nar"),
        ] {
            assert_eq!(Route::of(other), Route::Other, "{other}");
        }
    }
}
