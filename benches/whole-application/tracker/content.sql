-- Fills a Redmine that has its default data: psql --set issues=1500

SELECT setseed(0);
CREATE FUNCTION pg_temp.pick(count int) RETURNS int LANGUAGE sql AS 'SELECT 1 + floor(random() * count)';
CREATE FUNCTION pg_temp.words(count int) RETURNS text LANGUAGE sql
    AS $$SELECT string_agg('word' || pg_temp.pick(300), ' ') FROM generate_series(1, count)$$;
\set began '''2020-01-01''::timestamp'

INSERT INTO settings (name, value) VALUES ('notified_events', '--- []');

-- All users have the administrator's first password.
INSERT INTO users (id, login, hashed_password, salt, firstname, lastname, type, status, language, mail_notification, created_on)
SELECT 100 + n, 'user' || n, hashed_password, salt, 'User', 'Number ' || n, 'User', 1, 'en', 'none', :began
FROM users, generate_series(1, 20) n WHERE login = 'admin';
INSERT INTO email_addresses (user_id, address, is_default, created_on, updated_on)
SELECT id, login || '@example.com', true, :began, :began FROM users WHERE id > 100;

INSERT INTO projects (name, identifier, description, is_public, lft, rgt, created_on, updated_on)
SELECT 'Project ' || n, 'project' || n, pg_temp.words(30), false, 2 * n - 1, 2 * n, :began, :began FROM generate_series(1, 8) n;
INSERT INTO enabled_modules (project_id, name)
SELECT id, module FROM projects, unnest('{issue_tracking,time_tracking,news,wiki}'::text[]) module;
INSERT INTO projects_trackers SELECT projects.id, trackers.id FROM projects, trackers;
INSERT INTO members (user_id, project_id, created_on) SELECT users.id, projects.id, :began FROM users, projects WHERE users.id > 100;
INSERT INTO member_roles (member_id, role_id) SELECT members.id, roles.id FROM members, roles WHERE roles.name = 'Developer';
INSERT INTO versions (project_id, name, status, created_on, updated_on)
SELECT id, n || '.0', 'open', :began, :began FROM projects, generate_series(1, 3) n ORDER BY id, n;

INSERT INTO issues (project_id, fixed_version_id, tracker_id, status_id, priority_id, author_id, assigned_to_id,
    subject, description, root_id, lft, rgt, created_on, updated_on)
SELECT 1 + n % 8, 3 * (n % 8) + pg_temp.pick(3), pg_temp.pick(3), pg_temp.pick(6), pg_temp.pick(5), 100 + pg_temp.pick(20),
    100 + pg_temp.pick(20), pg_temp.words(6), pg_temp.words(80), n, 1, 2, :began + n * interval '1 hour', :began + n * interval '1 hour'
FROM generate_series(1, :issues) n;
INSERT INTO journals (journalized_type, journalized_id, user_id, notes, created_on)
SELECT 'Issue', id, 100 + pg_temp.pick(20), pg_temp.words(30), created_on + n * interval '1 minute' FROM issues, generate_series(1, 2) n;

INSERT INTO news (project_id, title, description, author_id, created_on)
SELECT 1 + n % 8, pg_temp.words(5), pg_temp.words(80), 100 + pg_temp.pick(20), :began + n * interval '1 day' FROM generate_series(1, 40) n;
INSERT INTO wikis (project_id, start_page) SELECT id, 'Page1' FROM projects ORDER BY id;
INSERT INTO wiki_pages (wiki_id, title, created_on) SELECT id, 'Page' || n, :began FROM wikis, generate_series(1, 5) n;
INSERT INTO wiki_contents (page_id, author_id, text, updated_on, version) SELECT id, 101, pg_temp.words(200), :began, 1 FROM wiki_pages;
