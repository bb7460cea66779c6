-- Users 1 to 300 are the authors.
INSERT INTO blog_user (id, username, email, bio, image, last_login)
SELECT n, 'User' || n, 'User' || n || '@example.com', repeat('About user ' || n || '. ', 6),
       'avatars/' || n || '.png', timestamptz '2025-01-01 00:00+00' - n * interval '1 minute'
FROM generate_series(1, 1000) n;

INSERT INTO blog_tag (id, name) SELECT n, 'tag-' || n FROM generate_series(1, 100) n;

-- Article 1 is the newest and the most read. Articles 2700 to 2999 are drafts, one for each author.
-- Article 3000 belongs to the probe.
INSERT INTO blog_article (id, author_id, slug, code, title, body, status, published_at)
SELECT n, n * 7 % 300 + 1, 'slug-' || n, 'a' || n, 'The title of article ' || n,
       repeat(md5(n::text) || ' ', 20 + n % 30),
       CASE WHEN is_draft THEN 'draft' ELSE 'published' END,
       CASE WHEN NOT is_draft THEN timestamptz '2025-01-01 00:00+00' - n * interval '1 hour' END
FROM generate_series(1, 3000) n, LATERAL (SELECT n BETWEEN 2700 AND 2999 AS is_draft) draft;

-- Each article has a common tag, a less common tag and a rare tag.
INSERT INTO blog_article_tags (id, article_id, tag_id)
SELECT n + 1, n / 3 + 1, (ARRAY[1 + n / 3 % 11, 12 + n / 3 % 29, 41 + n / 3 % 60])[n % 3 + 1]
FROM generate_series(0, 8999) n;

-- The squares give popular articles more comments and favourites, and popular authors more followers.
INSERT INTO blog_comment (id, article_id, user_id, body, created_at)
SELECT n, 1 + 2699 * shuffled * shuffled / (15000 * 15000), n * 37 % 997 + 1,
       repeat('Comment ' || n || '. ', 3 + n::int % 10), timestamptz '2025-01-01 00:00+00' + n * interval '1 second'
FROM generate_series(1::bigint, 15000) n, LATERAL (SELECT n * 7919 % 15000 AS shuffled) shuffle;

INSERT INTO blog_favourite (id, user_id, article_id)
SELECT n + 1, n * 37 % 1000 + 1, 1 + 2699 * n * n / (10000 * 10000)
FROM generate_series(0::bigint, 9999) n;

INSERT INTO blog_follow (id, user_id, author_id)
SELECT n + 1, (n * 37 + 500) % 1000 + 1, 1 + 300 * n * n / (5000 * 5000)
FROM generate_series(0::bigint, 4999) n;

SELECT setval('blog_user_id_seq', 1000), setval('blog_tag_id_seq', 100), setval('blog_article_id_seq', 3000),
       setval('blog_article_tags_id_seq', 9000), setval('blog_comment_id_seq', 15000),
       setval('blog_favourite_id_seq', 10000), setval('blog_follow_id_seq', 5000);

ANALYZE blog_user, blog_tag, blog_article, blog_article_tags, blog_comment, blog_favourite, blog_follow;
